//! What each module of the core and the engine may import.

use super::{Fault, Source, expect_none, found, names, sources};

/// Crates that only one layer may name, and that layer's folders.
const OWNED_CRATES: [(&str, &[&str]); 6] = [
    ("openraft", &["engine/src/raft/"]),
    ("rocksdb", &["engine/src/store/"]),
    ("quinn", &["engine/src/transport/"]),
    ("rustls", &["engine/src/transport/", "engine/src/identity/", "engine/src/savepoint/open/"]),
    ("hyper", &["engine/src/http/"]),
    ("prometheus_client", &["engine/src/http/"]),
];

/// Layers, and what each must not import: adapters meet in `peer` and nowhere else.
const LAYERS: [(&str, &[&str]); 12] = [
    ("core/src/id", &["protocol"]),
    ("engine/src/raft/", &["transport", "identity", "actor", "checkpoint", "peer"]),
    (
        "engine/src/store/",
        &["protocol", "raft", "transport", "identity", "actor", "checkpoint", "peer", "wire"],
    ),
    ("engine/src/transport/", &["protocol", "raft", "store", "actor", "checkpoint", "peer", "wire"]),
    (
        "engine/src/identity/",
        &["protocol", "raft", "store", "transport", "actor", "checkpoint", "peer", "wire"],
    ),
    (
        "engine/src/actor/",
        &[
            "protocol::state",
            "protocol::apply",
            "raft",
            "store",
            "transport",
            "identity",
            "checkpoint",
            "peer",
            "wire",
        ],
    ),
    (
        "engine/src/archive/",
        &["raft", "store", "transport", "identity", "actor", "checkpoint", "peer", "wire"],
    ),
    ("engine/src/checkpoint/", &["identity", "peer"]),
    ("engine/src/savepoint/", &["transport", "actor", "peer"]),
    ("engine/src/job/", &["raft", "store", "transport", "archive", "checkpoint", "wire", "testing"]),
    // Programs outside the cluster need no disk and no consensus.
    ("engine/src/client/", &["peer", "raft", "store", "checkpoint", "wire"]),
    (
        "engine/src/http/",
        &["protocol", "raft", "store", "transport", "identity", "actor", "checkpoint", "peer", "wire"],
    ),
];

/// Upper layers, and the only files under either crate's `src/` that may import them.
const IMPORTED_ONLY_BY: [(&str, &[&str]); 7] = [
    ("allocation", &["allocation/", "job/tasks/"]),
    ("runner", &["runner/", "job/tasks/"]),
    ("reuse", &["reuse/", "scheduler/", "job/"]),
    ("scheduler", &["scheduler/", "reuse/", "runner/", "job/"]),
    ("disk_identity", &["savepoint/", "peer/builder", "peer/membership/", "peer/savepoints/", "testing/"]),
    ("job", &["job/", "assembly.rs", "prelude.rs", "testing/"]),
    ("savepoint", &["savepoint/", "peer/", "job/", "testing/"]),
];

/// A folder, a module, and the only items of that module that the folder may import.
const NARROW_IMPORTS: [(&str, &str, &[&str]); 5] = [
    ("job/", "peer", &["job_host", "Builder", "Peer", "Session", "StartError", "Timing", "WaitError"]),
    ("job/", "protocol", &["level", "reliable"]),
    ("allocation/", "protocol", &["level", "reliable"]),
    ("runner/", "protocol", &["level", "reliable"]),
    ("scheduler/", "protocol", &["level", "reliable"]),
];

/// The parts of a peer, from the bottom up. Each knows those before it, and nothing of the peer as a whole: so each can
/// be tested by itself.
const PEER_PARTS: [&str; 5] = ["own_process", "rpc", "leader", "hosting", "calls"];

/// What the pure core must not touch: with any of these, two peers could apply the same log differently.
const IMPURE: [&str; 12] = [
    "tokio",
    "SystemTime",
    "Instant",
    "BootClock",
    "dyn Clock",
    "rand::",
    "getrandom",
    "HashMap",
    "HashSet",
    "std::fs",
    "std::net::Udp",
    "std::thread",
];

fn is_under(source: &Source, folders: &[&str]) -> bool {
    let path = ["engine/src/", "core/src/"].iter().find_map(|sources| source.path.strip_prefix(sources));
    path.is_some_and(|path| folders.iter().any(|folder| path.starts_with(folder)))
}

/// The paths that follow `crate::` or `standin_core::`, with their lines. Groups such as `a::{b, c}` are expanded.
fn imports(source: &Source) -> Vec<(usize, String)> {
    let (mut paths, mut groups) = (vec![], Vec::<String>::new());
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_' && c != ':';
    for (n, line) in source.shipped() {
        for piece in line.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            let path = format!("{}{word}", groups.last().map_or("", String::as_str));
            let within = ["crate::", "standin_core::"].iter().find_map(|root| path.strip_prefix(root));
            if piece.ends_with("::{") {
                groups.push(path);
            } else if let Some(path) = within.filter(|_| !word.is_empty()) {
                paths.push((n, path.to_owned()));
            }
            groups.pop_if(|_| piece.ends_with('}'));
        }
    }
    paths
}

fn may_import(source: &Source, path: &str) -> bool {
    let is_in = |module: &str| format!("{path}::").starts_with(&format!("{module}::"));
    let mut layers = LAYERS.iter().filter(|(layer, _)| source.path.starts_with(layer));
    let mut upper = IMPORTED_ONLY_BY.iter().filter(|(module, _)| is_in(module));
    let mut narrow =
        NARROW_IMPORTS.iter().filter(|(folder, module, _)| is_under(source, &[folder]) && is_in(module));
    !layers.any(|(_, forbidden)| forbidden.iter().any(|module| is_in(module)))
        && upper.all(|(_, importers)| is_under(source, importers))
        && narrow.all(|(_, module, items)| items.iter().any(|item| is_in(&format!("{module}::{item}"))))
}

fn layers(source: &Source) -> Vec<Fault> {
    let paths = if is_under(source, &[""]) { imports(source) } else { vec![] };
    let forbidden = paths.into_iter().filter(|(_, path)| !may_import(source, path));
    let mut faults =
        Vec::from_iter(forbidden.map(|(n, path)| source.fault(n, format!("must not import {path}"))));
    for (n, line) in source.shipped() {
        for (krate, folders) in OWNED_CRATES {
            let owned = source.ships() && !folders.iter().any(|f| source.path.starts_with(f));
            if owned && names(line, krate) {
                faults.push(source.fault(n, format!("{krate} outside of {folders:?}")));
            }
        }
        if source.path.starts_with("core/src/") {
            let impure = IMPURE.iter().filter(|word| line.contains(**word));
            faults.extend(impure.map(|word| source.fault(n, format!("{word} in the pure core"))));
        }
    }
    faults
}

fn peer_parts(source: &Source) -> Vec<Fault> {
    let is_in = |part: &str| source.path.starts_with(&format!("engine/src/peer/{part}/"));
    let Some(at) = PEER_PARTS.iter().position(|part| is_in(part)) else { return vec![] };
    let known = |name: &str| PEER_PARTS[..=at].iter().any(|part| name.split("::").next() == Some(part));
    let lines = source.shipped().filter_map(|(n, line)| Some((n, line.split_once("crate::peer::")?.1)));
    let above = lines.filter(|(_, name)| !known(name));
    above.map(|(n, name)| source.fault(n, format!("{} knows {name}", PEER_PARTS[at]))).collect()
}

/// The methods of the peer's public types that are neither public nor a part of `job_host`.
fn internal_methods(sources: &[Source]) -> Vec<&str> {
    let mut is_inside = false;
    let others =
        sources.iter().filter(|source| source.ships() && !is_under(source, &["peer/job_host/", "job/"]));
    let lines = others.flat_map(Source::shipped).filter(|(_, line)| {
        if line.starts_with("impl") {
            is_inside = ["impl Peer {", "impl Builder {", "impl Session {", "impl Timing {"].contains(line);
        }
        is_inside && line.starts_with("pub(crate) ")
    });
    lines.filter_map(|(_, line)| line.split_once("fn ")?.1.split(['(', '<']).next()).collect()
}

/// The job layer uses the peer's public API and `job_host`, and nothing else.
fn peer_internals(source: &Source, methods: &[&str]) -> Vec<Fault> {
    let is_internal = |line: &str| {
        line.replace(".shared()", "").contains(".shared")
            || line.contains("Peer { shared")
            || line.contains("super::super")
            || methods.iter().any(|method| {
                [".", " Builder::", " Peer::"].iter().any(|path| line.contains(&format!("{path}{method}(")))
            })
    };
    let lines = source.shipped().filter(|(_, line)| is_under(source, &["job/"]) && is_internal(line));
    lines.map(|(n, _)| source.fault(n, "the job layer bypasses peer::job_host")).collect()
}

#[test]
fn layers_meet_in_peer_and_nowhere_else_and_the_core_is_pure() {
    expect_none(sources().iter().flat_map(layers).collect());
    expect_none(sources().iter().flat_map(peer_parts).collect());
}

#[test]
fn a_job_reaches_its_peer_through_one_interface() {
    let sources = sources();
    let methods = internal_methods(&sources);
    expect_none(sources.iter().flat_map(|source| peer_internals(source, &methods)).collect());
    for bypass in [
        "peer.shared.own.now()",
        "peer\n.shared\n.own",
        "builder.accepts_clients_at()",
        "b = Builder::new(node)",
        "use super::super::peer;",
    ] {
        assert_eq!(
            found("engine/src/job/a.rs", bypass, |source| peer_internals(source, &methods)),
            1,
            "{bypass}"
        );
    }
}

#[test]
fn each_rule_finds_what_it_forbids() {
    assert_eq!(found("engine/src/peer/a.rs", "use openraft::Raft;", layers), 1);
    assert_eq!(found("engine/src/peer/a.rs", "use standin_openraft::Raft;", layers), 0);
    assert_eq!(found("engine/src/raft/a.rs", "let x = crate::transport::Transport::bind();", layers), 1);
    assert_eq!(found("engine/src/raft/a.rs", "use crate::store::Store;", layers), 0);
    assert_eq!(found("engine/src/checkpoint/a.rs", "use crate::peer::Shared;", layers), 1);
    assert_eq!(found("core/src/protocol/a.rs", "use std::collections::HashMap;", layers), 1);
    assert_eq!(found("engine/src/peer/leader/a.rs", "use crate::peer::calls::Calls;", peer_parts), 1);
    assert_eq!(found("engine/src/peer/leader/a.rs", "use crate::peer::shared::Shared;", peer_parts), 1);
    assert_eq!(
        found("engine/src/peer/leader/a.rs", "use crate::peer::rpc::client::RpcClient;", peer_parts),
        0
    );
    for (file, text) in [
        ("peer/a.rs", "use crate::job::Job;"),
        ("peer/a.rs", "use crate::{Placement, job};"),
        ("checkpoint/a.rs", "use crate::savepoint::Location;"),
        ("actor/a.rs", "use crate::disk_identity::DiskRecord;"),
        ("savepoint/a.rs", "use crate::peer::Peer;"),
        ("job/a.rs", "use crate::peer::{\nPeer,\nShared,\n};"),
        ("job/a.rs", "use crate::{peer::{Peer, job_host::JobHost}, wire};"),
        ("job/a.rs", "use crate::protocol::state::State;"),
        ("job/a.rs", "use standin_core::protocol::state::State;"),
        ("peer/a.rs", "use standin_core::scheduler::Scheduler;"),
    ] {
        assert_eq!(found(&format!("engine/src/{file}"), text, layers), 1, "{file}: {text}");
    }
    for (file, text) in [
        ("scheduler/a.rs", "use tokio::time::sleep;"),
        ("scheduler/a.rs", "use crate::protocol::state::State;"),
        ("runner/a.rs", "use crate::allocation::Allocator;"),
        ("protocol/a.rs", "use crate::scheduler::Scheduler;"),
    ] {
        assert_eq!(found(&format!("core/src/{file}"), text, layers), 1, "{file}: {text}");
    }
}
