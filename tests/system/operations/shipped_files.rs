//! The manual pages and container files that come with the program.

use std::path::{Path, PathBuf};

use crate::support::node::PROGRAM;
use crate::support::process::output;
use crate::support::scratch;

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[test]
fn manual_pages_and_completions_cover_every_command() {
    let folder = scratch();
    output(PROGRAM, &["man", folder.path().to_str().unwrap()]);
    let page = folder.path().join("mxfleet-cluster-join.1");
    let shown = output("man", &["--warnings", "--local-file", page.to_str().unwrap()]);
    assert!(shown.contains("mxfleet-cluster-join") || shown.contains("join"), "{shown}");
    assert!(shown.contains("--peer"), "{shown}");
    for shell in ["bash", "zsh", "fish"] {
        let script = output(PROGRAM, &["completions", shell]);
        for word in ["blacklist", "check-config", "unfreeze"] {
            assert!(script.contains(word), "{shell} does not complete {word}");
        }
    }
    let bash = folder.path().join("completion.bash");
    std::fs::write(&bash, output(PROGRAM, &["completions", "bash"])).unwrap();
    output("bash", &["-n", bash.to_str().unwrap()]);
}

#[test]
fn the_compose_file_refers_to_existing_files() {
    let script = r#"
import json, sys, yaml
print(json.dumps(yaml.safe_load(open(sys.argv[1]))))
"#;
    let file = root("ops/compose.yml");
    let parsed = output("python3", &["-c", script, file.to_str().unwrap()]);
    let compose: serde_json::Value = serde_json::from_str(&parsed).unwrap();
    let services = compose["services"].as_object().unwrap();
    for name in ["mx1", "mx2", "mx3", "prometheus", "blackbox", "grafana"] {
        assert!(services.contains_key(name), "no {name}");
    }
    for name in ["begin", "mx1", "join-mx2", "mx2", "join-mx3", "mx3"] {
        assert_eq!(services[name]["read_only"], true, "{name}");
        assert_eq!(services[name]["cap_drop"][0], "ALL", "{name}");
    }
    for (name, service) in services {
        for port in service["ports"].as_array().into_iter().flatten() {
            let port = port.as_str().unwrap();
            assert!(port.starts_with("127.0.0.1:"), "{name} publishes {port} to everybody");
        }
    }
    assert_eq!(services["grafana"]["environment"]["GF_AUTH_DISABLE_LOGIN_FORM"], "true");
    let volumes = compose["volumes"].as_object().unwrap();
    for (name, service) in services {
        for volume in service["volumes"].as_array().into_iter().flatten() {
            let source = volume.as_str().unwrap().split(':').next().unwrap();
            let there = match source.strip_prefix("./") {
                Some(path) => root("ops").join(path).exists(),
                None => volumes.contains_key(source),
            };
            assert!(there, "{name} mounts {source}, which is not there");
        }
    }
    // Prometheus uses the node names of its own configuration.
    let prometheus = std::fs::read_to_string(root("ops/prometheus/prometheus.yml")).unwrap();
    for (number, name) in (1..).zip(["mx1", "mx2", "mx3"]) {
        let aliases = services[name]["networks"]["default"]["aliases"].as_array().unwrap();
        let config = std::fs::read_to_string(root(&format!("ops/compose/{name}.toml"))).unwrap();
        let advertised = format!("advertise = \"{}:4190\"", aliases[0].as_str().unwrap());
        assert!(config.contains(&advertised), "{name}: {advertised}");
        assert!(config.contains("[console]\nlisten = \"0.0.0.0:8081\""), "{name} has no console");
        assert!(services[name]["ports"].to_string().contains(":8081\""), "{name}: not published");
        for alias in aliases {
            let alias = alias.as_str().unwrap();
            assert!(prometheus.contains(alias), "{alias} is not watched ({number})");
        }
    }
}
