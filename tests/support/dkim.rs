//! DKIM keys and signatures of senders (RFC 6376, RFC 8463), made by dkimpy and OpenDKIM.

use super::process::{attempt_with, output, stderr};
use super::scratch;

/// A key with the selector `s`.
#[derive(Debug)]
pub struct Signer {
    /// `rsa` or `ed25519`.
    kind: &'static str,
    folder: tempfile::TempDir,
}

impl Signer {
    pub fn new(kind: &'static str) -> Self {
        let signer = Self { kind, folder: scratch() };
        output("dknewkey", &["--ktype", kind, &signer.file("s")]);
        signer
    }

    fn file(&self, name: &str) -> String {
        self.folder.path().join(name).display().to_string()
    }

    /// The DNS record of the key, as a line of a zone file.
    pub fn record(&self) -> String {
        let text = std::fs::read_to_string(self.file("s.dns")).unwrap();
        let (first, second) = text.trim().split_at(text.len() / 2);
        format!("s._domainkey TXT \"{first}\" \"{second}\"")
    }

    /// Sign a message for `domain` with dkimpy. `form` is `simple` or `relaxed`.
    pub fn by_dkimpy(&self, domain: &str, form: &str, message: &str) -> String {
        let (algorithm, key) = (format!("{}-sha256", self.kind), self.file("s.key"));
        let words = ["dkimsign", "--signalg", &algorithm, "--hcanon", form, "--bcanon", form];
        let words = words.into_iter().chain(["s", domain, &key]).map(str::to_owned);
        let done = attempt_with(&words.collect::<Vec<_>>(), message);
        assert!(done.stdout.starts_with(b"DKIM-Signature:"), "{}", stderr(&done));
        String::from_utf8(done.stdout).unwrap()
    }

    /// The same with OpenDKIM, for an RSA key and the domain of the From field.
    pub fn by_opendkim(&self, domain: &str, form: &str, message: &str) -> String {
        let settings = format!(
            "Mode s\nDomain {domain}\nSelector s\nKeyFile {}\nRequireSafeKeys no\n\
             Canonicalization {form}/{form}\nOversignHeaders From\nInternalHosts csl:localhost\n\
             SignHeaders *,+Received-SPF\n",
            self.file("s.key")
        );
        let (config, text) = (self.file("opendkim.conf"), self.file("message"));
        std::fs::write(&config, settings).unwrap();
        std::fs::write(&text, message).unwrap();
        // In its test mode it prints the field that it would add.
        let printed = output("/usr/sbin/opendkim", &["-x", &config, "-t", &text, "-v", "-v"]);
        let value = printed.split_once("hvalue='").and_then(|(_, rest)| rest.split_once('\''));
        let value = value.unwrap_or_else(|| panic!("no signature: {printed}")).0.trim_start();
        format!("DKIM-Signature: {}\r\n{message}", value.replace('\n', "\r\n"))
    }
}

/// OpenDKIM's verdict on a message, if DNS has only this TXT record.
pub fn is_verified(message: &[u8], name: &str, text: &str) -> bool {
    let folder = scratch();
    let file = |name: &str, contents: &[u8]| {
        std::fs::write(folder.path().join(name), contents).unwrap();
        folder.path().join(name).display().to_string()
    };
    let keys = file("keys", format!("{name} {text}\n").as_bytes());
    let config = file("opendkim.conf", format!("Mode v\nTestPublicKeys {keys}\n").as_bytes());
    let printed = output("/usr/sbin/opendkim", &["-x", &config, "-t", &file("message", message)]);
    printed.contains("succeeded")
}
