//! The manifests in examples/deploy: they match the API's schema, and their parts are consistent.

use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{PodSpec, PodTemplateSpec, Service};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::fs;
use std::path::Path;
use std::process::Command;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new("../../..").join(path)).unwrap()
}

/// Parses an API object. An unknown or missing field changes the result when it is serialized again.
fn object<T: DeserializeOwned + Serialize>(document: &Value) -> T {
    let object: T = serde_json::from_value(document.clone()).unwrap();
    let again = serde_json::to_value(&object).unwrap();
    assert_eq!(&again, document, "a field is unknown or missing");
    object
}

fn manifest<T: DeserializeOwned + Serialize>(name: &str) -> (Service, PodDisruptionBudgetSpec, T) {
    let text = read(&format!("examples/deploy/kubernetes/{name}.yaml"));
    let documents: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
    let [service, budget, workload] = documents.as_slice() else { panic!("{} documents", documents.len()) };
    (object(service), object::<PodDisruptionBudget>(budget).spec.unwrap(), object(workload))
}

/// Checks what all manifests have in common, and returns the pod's specification.
fn check_pods(
    service: Service,
    budget: &PodDisruptionBudgetSpec,
    template: PodTemplateSpec,
    peers: i32,
) -> PodSpec {
    let (labels, pod) = (template.metadata.unwrap().labels, template.spec.unwrap());
    let container = &pod.containers[0];

    // The service lists these pods before they are ready.
    let (name, service) = (service.metadata.name.unwrap(), service.spec.unwrap());
    assert_eq!(service.selector, labels);
    assert_eq!(service.cluster_ip.as_deref(), Some("None"));
    assert_eq!(service.publish_not_ready_addresses, Some(true));
    assert_eq!(budget.selector.as_ref().unwrap().match_labels, labels);

    let env = container.env.as_ref().unwrap();
    let reference = read("docs/reference/settings.md");
    for variable in env {
        assert!(reference.contains(&format!("`{}`", variable.name)), "{} is not a setting", variable.name);
    }
    let value = |name: &str| env.iter().find(|v| v.name == name).and_then(|v| v.value.clone()).unwrap();
    assert_eq!(value("STANDIN_CONTACTS"), name);
    assert_eq!(value("STANDIN_PEERS"), peers.to_string());
    assert_eq!(value("STANDIN_GIVE_UP_AFTER"), if name == "job" { "30m" } else { "never" });

    let mounts = container.volume_mounts.as_ref().unwrap();
    assert_eq!([&mounts[0].name, &mounts[1].name], ["token", "data"]);
    assert_eq!(value("STANDIN_TOKEN_FILE"), format!("{}/token", mounts[0].mount_path));
    assert!(value("STANDIN_DATA_DIR").starts_with(&format!("{}/", mounts[1].mount_path)));
    let secret = pod.volumes.as_ref().unwrap()[0].secret.as_ref().unwrap();
    assert_eq!(secret.secret_name, Some(format!("{name}-token")));

    let rules = pod.affinity.as_ref().unwrap().pod_anti_affinity.as_ref().unwrap();
    let rule = &rules.required_during_scheduling_ignored_during_execution.as_ref().unwrap()[0];
    assert_eq!(rule.topology_key, "kubernetes.io/hostname");
    assert_eq!(rule.label_selector.as_ref().unwrap().match_labels, labels);

    assert!(container.resources.as_ref().unwrap().limits.as_ref().unwrap().contains_key("cpu"));
    assert_eq!(container.startup_probe.is_some(), container.liveness_probe.is_some());
    let probes = [&container.startup_probe, &container.liveness_probe, &container.readiness_probe];
    for probe in probes.into_iter().flatten() {
        assert!(probe.timeout_seconds > Some(5), "a peer can take 5 seconds to answer");
    }

    let stop = container.lifecycle.as_ref().unwrap().pre_stop.as_ref().unwrap().exec.as_ref().unwrap();
    assert_eq!(stop.command.as_ref().unwrap().join(" "), "standin drain --within 2m");
    assert!(pod.termination_grace_period_seconds > Some(120));
    pod
}

/// The pod is evicted from a dead node soon, and no volume ties its replacement to that node.
fn check_replaceable(pod: &PodSpec) {
    assert!(pod.volumes.as_ref().unwrap()[1].empty_dir.is_some());
    for taint in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let toleration = pod.tolerations.iter().flatten().find(|t| t.key.as_deref() == Some(taint)).unwrap();
        assert!(toleration.toleration_seconds.unwrap() <= 30);
    }
}

#[test]
fn the_job_ends_with_its_first_result_and_replaces_pods_of_dead_nodes() {
    let (service, budget, job) = manifest::<Job>("job");
    let spec = job.spec.unwrap();
    let peers = spec.parallelism.unwrap();
    assert_eq!(spec.completions, Some(peers));
    assert_eq!(budget.min_available, Some(IntOrString::Int(peers - 1)));
    assert_eq!(spec.success_policy.unwrap().rules[0].succeeded_count, Some(1));
    // Either field would make Kubernetes wait for a pod that never terminates.
    assert_eq!((spec.pod_failure_policy, spec.pod_replacement_policy), (None, None));
    let pod = check_pods(service, &budget, spec.template, peers);
    assert_eq!(pod.restart_policy.as_deref(), Some("OnFailure"));
    check_replaceable(&pod);
}

#[test]
fn the_deployment_updates_one_pod_at_a_time_and_replaces_pods_of_dead_nodes() {
    let (service, budget, deployment) = manifest::<Deployment>("service");
    let spec = deployment.spec.unwrap();
    let update = spec.strategy.unwrap().rolling_update.unwrap();
    assert_eq!(
        (update.max_surge, update.max_unavailable),
        (Some(IntOrString::Int(0)), Some(IntOrString::Int(1)))
    );
    check_replaceable(&check_pods(service, &budget, spec.template, spec.replicas.unwrap()));
}

#[test]
fn the_stateful_set_starts_all_pods_together_on_persistent_volumes() {
    let (service, budget, set) = manifest::<StatefulSet>("worker");
    let spec = set.spec.unwrap();
    assert_eq!(spec.service_name, service.metadata.name);
    assert_eq!(spec.pod_management_policy.as_deref(), Some("Parallel"));
    assert_eq!(spec.volume_claim_templates.unwrap()[0].metadata.name.as_deref(), Some("data"));
    check_pods(service, &budget, spec.template, spec.replicas.unwrap());
}

#[test]
fn giving_up_can_fail_the_job_only_if_it_has_savepoints() {
    let (_, _, job) = manifest::<Job>("job");
    let mut words = job.spec.unwrap().template.spec.unwrap().containers.remove(0).command.unwrap();
    let program = words.pop().unwrap();
    assert!(read("examples/deploy/docker/Dockerfile").contains(&format!("ENTRYPOINT [{program:?}]")));
    let marker = Path::new(env!("CARGO_TARGET_TMPDIR")).join("gave-up");
    let status = |savepoints: &str, program: &str| {
        drop(fs::remove_file(&marker));
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).args(["sh", "-c", program]).arg(&marker);
        command.env("STANDIN_SAVEPOINTS", savepoints).status().unwrap().code().unwrap()
    };
    let gives_up_once = r#"[ -e "$0" ] || { touch "$0"; exit 69; }"#;
    assert_eq!([status("", gives_up_once), status("/savepoints", gives_up_once)], [0, 69]);
    assert_eq!(status("", "exit 70"), 70);
    // The program receives the container's SIGTERM, and has time to leave.
    assert_eq!(status("", "trap 'sleep 1; exit 75' TERM; sleep 1; kill $PPID; sleep 1; sleep 30"), 75);
}
