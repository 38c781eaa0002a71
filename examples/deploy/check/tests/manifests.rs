//! The manifests in examples/deploy: that Kubernetes takes them, and that their parts fit together.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::Service;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)).unwrap()
}

/// Reads one of the API's objects. What it does not know, or misses, makes a difference when it is written again.
fn object<T: DeserializeOwned + Serialize>(document: &Value) -> T {
    let object: T = serde_json::from_value(document.clone()).unwrap();
    let again = serde_json::to_value(&object).unwrap();
    assert_eq!(&again, document, "a field that Kubernetes does not know, or one that it needs");
    object
}

fn manifests() -> (Service, PodDisruptionBudget, StatefulSet) {
    let text = read("examples/deploy/kubernetes/worker.yaml");
    let documents: Vec<Value> = serde_saphyr::from_multiple(&text).unwrap();
    let [service, budget, set] = documents.as_slice() else { panic!("{} documents", documents.len()) };
    (object(service), object(budget), object(set))
}

#[test]
fn kubernetes_takes_the_manifests_and_the_parts_fit_together() {
    let (service, budget, set) = manifests();
    let spec = set.spec.unwrap();
    let (name, replicas) = (set.metadata.name.unwrap(), spec.replicas.unwrap());
    let nodes: Vec<String> = (0..replicas).map(|n| format!("{name}-{n}")).collect();
    let pod = spec.template.spec.unwrap();
    let container = &pod.containers[0];

    // The service names this set's pods, before they are ready.
    assert_eq!(spec.service_name, service.metadata.name);
    let service = service.spec.unwrap();
    let labels = spec.template.metadata.unwrap().labels;
    assert_eq!((&service.selector, &spec.selector.match_labels), (&labels, &labels));
    assert_eq!(budget.spec.unwrap().selector.unwrap().match_labels, labels);
    assert_eq!(
        (service.cluster_ip.as_deref(), service.publish_not_ready_addresses),
        (Some("None"), Some(true))
    );
    assert_eq!(spec.pod_management_policy.as_deref(), Some("Parallel"));

    // Each variable is a setting, and all peers are contacts: a cluster is founded when each of them has answered.
    let env = container.env.as_ref().unwrap();
    let settings = read("engine/src/job/settings.rs");
    for variable in env {
        assert!(settings.contains(&format!("\"{}\"", variable.name)), "{} is no setting", variable.name);
    }
    let value = |name: &str| env.iter().find(|v| v.name == name).and_then(|v| v.value.clone()).unwrap();
    let contacts: Vec<String> = nodes.iter().map(|node| format!("{node}.{name}")).collect();
    assert_eq!(value("STANDIN_CONTACTS"), contacts.join(","));
    assert_eq!(value("STANDIN_PEERS"), replicas.to_string());

    // Each has an identity, and the list of revoked certificates, where it looks for them.
    let volumes = pod.volumes.as_ref().unwrap();
    let sources = volumes[0].projected.as_ref().unwrap().sources.as_ref().unwrap();
    let items = sources.iter().flat_map(|source| source.secret.as_ref().unwrap().items.as_ref().unwrap());
    let found: BTreeSet<String> = items.map(|item| item.path.clone()).collect();
    let files = ["node.pem", "node.key", "ca.pem", "revoked.txt"];
    let wanted = nodes.iter().flat_map(|node| files.map(|file| format!("{node}/{file}"))).collect();
    assert_eq!(found, wanted);
    let mounts = container.volume_mounts.as_ref().unwrap();
    assert!(value("STANDIN_IDENTITY").starts_with(&format!("{}/", mounts[0].mount_path)));
    assert!(value("STANDIN_DATA_DIR").starts_with(&format!("{}/", mounts[1].mount_path)));
    assert_eq!(mounts[1].name, spec.volume_claim_templates.unwrap()[0].metadata.name.clone().unwrap());

    // It is given the time that draining takes.
    let stop = container.lifecycle.as_ref().unwrap().pre_stop.as_ref().unwrap().exec.as_ref().unwrap();
    assert_eq!(stop.command.as_ref().unwrap().join(" "), "standin drain --within 2m");
    assert!(pod.termination_grace_period_seconds.unwrap() > 120);
}
