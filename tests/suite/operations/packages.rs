//! The Debian package, the container, manual pages, completions and reference configurations.

use std::path::{Path, PathBuf};

use crate::support::node::{Node, PROGRAM, Setup};
use crate::support::process::{attempt, output, stderr};
use crate::support::scratch;

fn root(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

#[test]
fn the_reference_configurations_have_no_problem() {
    let mut files = vec![root("ops/mxfleet.toml")];
    files.extend(["mx1", "mx2", "mx3"].map(|name| root(&format!("ops/compose/{name}.toml"))));
    for file in files {
        output(PROGRAM, &["check-config", file.to_str().unwrap()]);
    }
}

#[test]
fn the_debian_package_is_complete_and_works() {
    let folder = scratch();
    let built = output(
        root("ops/debian/build").to_str().unwrap(),
        &[PROGRAM, folder.path().to_str().unwrap()],
    );
    let package = std::fs::read_dir(folder.path()).unwrap().next().unwrap().unwrap().path();
    let package = package.to_str().unwrap();
    assert!(package.contains("mxfleet_") && package.ends_with(".deb"), "{built}");
    let field = |name: &str| output("dpkg-deb", &["--field", package, name]).trim().to_owned();
    assert_eq!(field("Package"), "mxfleet");
    assert!(output(PROGRAM, &["--version"]).contains(&field("Version")));
    let contents = output("dpkg-deb", &["--contents", package]);
    for path in [
        "./usr/bin/mxfleet",
        "./usr/share/mxfleet/dns/octodns",
        "./usr/share/mxfleet/dns/powerdns",
        "./etc/mxfleet/mxfleet.toml",
        "./lib/systemd/system/mxfleet.service",
        "./lib/systemd/system/mxfleet.socket",
        "./usr/lib/sysusers.d/mxfleet.conf",
        "./etc/logrotate.d/mxfleet",
        "./usr/share/man/man1/mxfleet.1.gz",
        "./usr/share/man/man1/mxfleet-queue-list.1.gz",
        "./usr/share/bash-completion/completions/mxfleet",
        "./usr/share/zsh/vendor-completions/_mxfleet",
        "./usr/share/fish/vendor_completions.d/mxfleet.fish",
        "./usr/share/doc/mxfleet/ops/runbooks/MxfleetNodeDown.md",
        "./usr/share/doc/mxfleet/ops/docs/reference/limits.md",
        "./usr/share/doc/mxfleet/changelog.gz",
        "./usr/share/doc/mxfleet/ops/bench/RESULTS.md",
    ] {
        let owned = |line: &str| line.ends_with(path) && line.contains(" root/root ");
        assert!(contents.lines().any(owned), "no {path} of root's:\n{contents}");
    }
    let place = folder.path().join("unpacked");
    output("dpkg-deb", &["--raw-extract", package, place.to_str().unwrap()]);
    for script in ["postinst", "prerm", "postrm"] {
        output("sh", &["-n", place.join("DEBIAN").join(script).to_str().unwrap()]);
    }
    let listed = std::fs::read_to_string(place.join("DEBIAN/conffiles")).unwrap();
    assert_eq!(listed, "/etc/mxfleet/mxfleet.toml\n/etc/logrotate.d/mxfleet\n");
    let rotated = std::fs::read_to_string(place.join("etc/logrotate.d/mxfleet")).unwrap();
    for line in ["/var/log/mxfleet/*.log {", "rotate 14", "create 0640 mxfleet mxfleet"] {
        assert!(rotated.lines().any(|found| found.trim() == line), "{line}: {rotated}");
    }
    let program = place.join("usr/bin/mxfleet");
    let config = place.join("etc/mxfleet/mxfleet.toml");
    output(program.to_str().unwrap(), &["check-config", config.to_str().unwrap()]);
    // The package declares every library that the program needs.
    let libraries = output("ldd", &[program.to_str().unwrap()]);
    for line in libraries.lines() {
        let known =
            ["linux-vdso", "libgcc_s", "libm.so", "libc.so", "ld-linux", "libssl", "libcrypto"];
        assert!(known.iter().any(|library| line.contains(library)), "{libraries}");
    }
}

#[test]
fn the_files_of_a_release_do_not_depend_on_the_builder_and_pass_their_checkers() {
    let folder = scratch();
    let path = |name: &str| folder.path().join(name).display().to_string();
    let run = |script: &str| {
        let script = format!("cd {} && source={} && {script}", path(""), root("").display());
        output("bash", &["-euo", "pipefail", "-c", &script])
    };
    run(&format!(
        "$source/ops/release/pack {PROGRAM} one && umask 077 && mkdir tmp && \
         TMPDIR=$PWD/tmp TZ=Asia/Tokyo $source/ops/release/pack {PROGRAM} two"
    ));
    let sums = run("cd one && sha256sum --check --quiet SHA256SUMS && cat SHA256SUMS");
    assert_eq!(sums, run("cat two/SHA256SUMS"));
    for end in [".deb\n", ".tar.gz\n", ".debug\n", ".cdx.json\n"] {
        assert_eq!(sums.matches(end).count(), 1, "{sums}");
    }
    // Only tests leave the package uncompressed.
    run("lintian --allow-root --fail-on error one/*.deb --suppress-tags \
         uses-no-compression-for-control-tarball,uses-no-compression-for-data-tarball >&2");
    let sections = run("tar -xf one/*.tar.gz && readelf --sections --wide mxfleet-*/mxfleet");
    assert!(sections.contains(".gnu_debuglink") && !sections.contains(".symtab"), "{sections}");
    // Unpacked at /, these would replace links of the system, or its configuration.
    run("cd mxfleet-*/ && for name in bin etc lib usr; do test ! -e $name; done");
    assert!(run("zcat mxfleet-*/doc/third-party-licenses.gz").contains("\nring-0."));
    let crates = run("SYFT_CHECK_FOR_APP_UPDATE=false syft convert one/*.cdx.json --output purls");
    assert!(crates.contains("pkg:cargo/openraft@0.9.") && !crates.contains("proptest"), "{crates}");
}

#[test]
fn the_workflow_is_valid() {
    let workflow = root(".github/workflows/test.yml");
    output("actionlint", &[workflow.to_str().unwrap()]);
}

#[test]
fn the_compose_file_runs_a_fleet_of_containers() {
    let report = output(root("tests/container").to_str().unwrap(), &[PROGRAM]);
    assert!(report.contains("have delivered 3 of 3 messages"), "{report}");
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
fn the_container_health_check_works() {
    let mut node = Node::with(&Setup::default());
    let config = node.config();
    let health = |more: &[&str]| {
        let words = [&["health", "--config", config.to_str().unwrap()], more].concat();
        attempt(PROGRAM, &words)
    };
    let well = health(&[]);
    assert!(
        well.status.success() && stderr(&well).contains("the process runs"),
        "{}",
        stderr(&well)
    );
    assert!(health(&["--ready"]).status.success());
    node.kill();
    let gone = health(&[]);
    assert_eq!(gone.status.code(), Some(1));
    assert!(stderr(&gone).contains("the node does not listen on"), "{}", stderr(&gone));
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
        let address = &services[name]["networks"]["fleet"]["ipv4_address"];
        let config = std::fs::read_to_string(root(&format!("ops/compose/{name}.toml"))).unwrap();
        let advertised = format!("advertise = \"{}:4190\"", address.as_str().unwrap());
        assert!(config.contains(&advertised), "{name}: {advertised}");
        assert!(config.contains("[console]\nlisten = \"0.0.0.0:8081\""), "{name} has no console");
        assert!(services[name]["ports"].to_string().contains(":8081\""), "{name}: not published");
        for alias in services[name]["networks"]["fleet"]["aliases"].as_array().unwrap() {
            let alias = alias.as_str().unwrap();
            assert!(prometheus.contains(alias), "{alias} is not watched ({number})");
        }
    }
}
