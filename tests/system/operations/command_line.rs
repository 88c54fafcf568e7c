//! The commented options of the reference configuration, with the files that they name.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

fn mxfleet(args: &[&str]) -> Output {
    let program = env!("CARGO_BIN_EXE_mxfleet");
    let output = Command::new(program).args(args).env_remove("MXFLEET_ADMIN").output();
    output.unwrap_or_else(|error| unreachable!("{program} does not start: {error}"))
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn every_commented_option_of_the_reference_configuration_exists() {
    let text = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/ops/mxfleet.toml"));
    let uncommented: String = text
        .unwrap()
        .lines()
        .map(|line| match line.strip_prefix("# ") {
            Some(rest) if rest.contains(" = ") || rest.starts_with("[[") => rest,
            _ => line,
        })
        .fold(String::new(), |text, line| text + line + "\n");
    assert!(uncommented.contains("\nmx_port = 25"), "nothing was uncommented");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("mxfleet.toml");
    // The files that it names are checked, too.
    let place = |name: &str| dir.path().join(name).display().to_string();
    let text = uncommented.replace("/etc/mxfleet/", &place(""));
    let text = text.replace("/usr/share/mxfleet", concat!(env!("CARGO_MANIFEST_DIR"), "/ops"));
    assert!(text.contains(&place("tsig.key")) && text.contains(&place("mx1.pem")));
    std::fs::write(&file, text).unwrap();
    let check = || mxfleet(&["check-config", file.to_str().unwrap()]);
    let missing = check();
    assert_eq!(missing.status.code(), Some(78), "{}", stderr(&missing));
    for name in ["mx1.pem", "tsig.key"] {
        assert!(stderr(&missing).contains(&place(name)), "{}", stderr(&missing));
    }
    let make = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"];
    let (chain, key) = (place("mx1.pem"), place("mx1.key"));
    let rest = ["-subj", "/CN=mx1.relay.example", "-out", &chain, "-keyout", &key];
    let made = Command::new("openssl").args(make).args(rest).output().unwrap();
    assert!(made.status.success(), "{}", stderr(&made));
    std::fs::write(place("tsig.key"), "key \"mxfleet\" { algorithm hmac-sha256; };").unwrap();
    let broken = check();
    assert_eq!(broken.status.code(), Some(78), "{}", stderr(&broken));
    assert!(
        stderr(&broken).contains("does not have the format of `tsig-keygen`"),
        "{}",
        stderr(&broken)
    );
    let key = "key \"mxfleet\" { algorithm hmac-sha256; secret \"c2VjcmV0IQ==\"; };";
    std::fs::write(place("tsig.key"), key).unwrap();
    std::fs::create_dir(place("templates")).unwrap();
    std::fs::write(place("smarthost-password"), "secret\n").unwrap();
    let secrets = ["tsig.key", "mx1.key", "smarthost-password"];
    for (mode, who) in [(0o604, "everybody"), (0o640, "its group"), (0o660, "its group")] {
        for name in secrets {
            set_mode(&place(name), mode);
        }
        let exposed = check();
        assert_eq!(exposed.status.code(), Some(78), "{mode:o}: {}", stderr(&exposed));
        for name in secrets {
            let expected = format!("{} holds a secret and is open to {who}", place(name));
            assert!(stderr(&exposed).contains(&expected), "{mode:o}: {}", stderr(&exposed));
        }
    }
    secrets.iter().for_each(|name| set_mode(&place(name), 0o600));
    let output = check();
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
}

fn set_mode(path: &str, mode: u32) {
    std::fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}
