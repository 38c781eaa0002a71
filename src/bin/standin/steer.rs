//! What changes a cluster, or asks its actors.

use std::time::Duration;

use standin::Reason;
use standin::id::{ActorId, NodeId};
use standin::identity::Role;
use standin::report::{MemberState, Report};

use crate::Finding;
use crate::access::{Access, Visit};
use crate::screen::{count, json, write};

const NO_NODE: &str = "specify the machine to drain: standin drain NODE_ID";

/// Drains the peer on this machine. A token names no machine, so the peer is asked for its node id.
pub fn drain_local(access: Access, within: Duration) -> Result<Finding, String> {
    access.local().ok_or(NO_NODE)?.run(async |visit| {
        let node = visit.client.contact_node_id().await;
        let node =
            node.map_err(|why| format!("nothing was drained: the local peer did not answer: {why}"))?;
        drain(visit, Some(node), within).await
    })
}

pub async fn drain(visit: &Visit, node: Option<NodeId>, within: Duration) -> Result<Finding, String> {
    let own = || (visit.identity.role() == Role::Peer).then(|| visit.identity.node_id().clone());
    let node = node.or_else(own).ok_or(NO_NODE)?;
    if let Err(e) = visit.client.drain(&node, within).await {
        return Err(visit.diagnose(&e, Role::Operator).await);
    }
    let report = if visit.json { None } else { visit.quick_report().await };
    done(visit, &node, "drained", &format!("has left. {}", after_drain(&node, report.as_ref())))
}

/// What became of the actors of a peer that has left.
fn after_drain(node: &NodeId, report: Option<&Report>) -> String {
    let member = report.and_then(|report| report.members.get(node)).filter(|m| m.state == MemberState::Left);
    let (Some(report), Some(member)) = (report, member) else {
        return "Check its actors with `standin status`. If it was the last peer, keep its disk".to_owned();
    };
    if !report.members.values().any(|m| matches!(m.state, MemberState::Up | MemberState::Draining)) {
        return "No peer is left, so the cluster has stopped. Keep this disk to restart it".to_owned();
    }
    match member.if_it_dies.waiting + member.if_it_dies.lost {
        0 => "Other peers can run its actors".to_owned(),
        stuck => format!(
            "{} for its return",
            count(stuck, "actor could not move and waits", "actors could not move and wait")
        ),
    }
}

pub async fn forget(visit: &Visit, node: &NodeId) -> Result<Finding, String> {
    if let Err(e) = visit.client.forget(node).await {
        return Err(visit.diagnose(&e, Role::Operator).await);
    }
    done(visit, node, "forgotten", "is no longer a member. Its actors have a new home")
}

pub async fn cancel(visit: &Visit) -> Result<Finding, String> {
    match visit.client.cancel_job().await {
        Ok(()) if visit.json => write("{\"cancelled\":true}\n")?,
        Ok(()) => write(
            "The job is cancelled, and its processes are stopping. Unless it is a development cluster, it keeps its \
             finished work and can be resumed.\n",
        )?,
        Err(e) if matches!(e.reason, Reason::NotAllowed(_)) => return Err(visit.explain(&e, Role::Operator)),
        Err(e) => {
            let why = visit.diagnose(&e, Role::Operator).await;
            return Err(format!(
                "{why}\nTo stop the processes anyway, send SIGTERM to each. They keep their data."
            ));
        }
    };
    Ok(Finding::Fine)
}

fn done(visit: &Visit, node: &NodeId, done: &str, text: &str) -> Result<Finding, String> {
    write(&if visit.json {
        json(&serde_json::json!({ done: node }))? + "\n"
    } else {
        format!("{node} {text}.\n")
    })?;
    Ok(Finding::Fine)
}

pub async fn ask(
    visit: &Visit,
    actor: &str,
    message: &str,
    argument: serde_json::Value,
    within: Duration,
) -> Result<Finding, String> {
    let actor = named(actor)?;
    match visit.client.ask_json(actor.kind(), actor.key(), message, &argument, within).await {
        Ok(reply) => write(&(json(&reply)? + "\n"))?,
        Err(e) => return Err(visit.diagnose(&e, Role::Client).await),
    };
    Ok(Finding::Fine)
}

/// An actor's kind and key, as people write them.
fn named(actor: &str) -> Result<ActorId, String> {
    let (kind, key) = actor
        .split_once('/')
        .ok_or_else(|| format!("{actor} is not a valid actor name: use KIND/KEY, such as counter/apples"))?;
    ActorId::new(kind, key).map_err(|e| e.to_string())
}

/// What a message holds.
pub fn argument(text: &str) -> Result<serde_json::Value, String> {
    serde_json::from_str(text).map_err(|e| {
        let quoted = serde_json::Value::from(text);
        format!("invalid JSON ({e}). To pass a string, write '{quoted}'")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_claims_only_what_a_report_confirms() {
        let (mut report, node) = (crate::fixtures::sample(), NodeId::new("worker-3").unwrap());
        assert!(after_drain(&node, None).starts_with("Check its actors"));
        assert!(after_drain(&node, Some(&report)).starts_with("Check its actors"));
        report.members.get_mut(&node).unwrap().state = MemberState::Left;
        assert_eq!(after_drain(&node, Some(&report)), "Other peers can run its actors");
        report.members.get_mut(&node).unwrap().if_it_dies.waiting = 2;
        assert_eq!(after_drain(&node, Some(&report)), "2 actors could not move and wait for its return");
        report.members.values_mut().for_each(|member| member.state = MemberState::Left);
        assert!(after_drain(&node, Some(&report)).starts_with("No peer is left"));
    }

    #[test]
    fn a_text_without_quotes_is_told_how_to_get_them() {
        assert_eq!(argument("{\"n\": 2}").unwrap()["n"], 2);
        assert!(argument("apples").unwrap_err().ends_with("To pass a string, write '\"apples\"'"));
    }

    #[test]
    fn a_name_is_a_kind_and_a_key_which_may_have_anything() {
        let id = named("counter/a/b").unwrap();
        assert_eq!((id.kind(), id.key()), ("counter", "a/b"));
        assert!(named("apples").unwrap_err().contains("counter/apples"));
        assert!(named("/apples").is_err());
    }
}
