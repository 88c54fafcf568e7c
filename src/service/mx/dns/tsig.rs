//! The key that signs updates (TSIG, RFC 8945), in the format of `tsig-keygen`.

use std::path::{Path, PathBuf};

use hickory_proto::rr::rdata::tsig::TsigAlgorithm;
use hickory_proto::rr::{Name, TSigner};
use mxfleet_base::system::text_file;

/// The largest difference that TSIG allows between our clock and the name server's, in seconds
/// (RFC 8945 section 10).
const FUDGE_S: u16 = 300;

/// Why a key file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(in crate::mx) enum KeyError {
    #[error("the key file {}: {source}", path.display())]
    Io { path: PathBuf, source: std::io::Error },
    #[error(
        "the key file {} does not have the format of `tsig-keygen`: key \"NAME\" {{ algorithm ...; \
         secret \"...\"; }};",
        path.display()
    )]
    Form { path: PathBuf },
}

pub(super) fn read(path: &Path) -> Result<TSigner, KeyError> {
    let text =
        text_file::read(path).map_err(|source| KeyError::Io { path: path.to_owned(), source })?;
    parse(&text).ok_or_else(|| KeyError::Form { path: path.to_owned() })
}

fn parse(text: &str) -> Option<TSigner> {
    let tokens = tokens(text);
    let after = |word: &str| {
        let at = tokens.iter().position(|token| token.eq_ignore_ascii_case(word))?;
        tokens.get(at + 1).copied()
    };
    // Three formats are accepted: the statement that `tsig-keygen` writes, the record that
    // `dnssec-keygen` writes, and the single word that `nsupdate -y` reads.
    let (algorithm, name, secret) = match tokens[..] {
        [word] if word.contains(':') => {
            let (algorithm, rest) = word.split_once(':')?;
            let (name, secret) = rest.split_once(':')?;
            (algorithm, name, secret.to_owned())
        }
        [name, "IN", "KEY", _, _, algorithm, ref secret @ ..] => (algorithm, name, secret.concat()),
        _ => (after("algorithm")?, after("key")?, after("secret")?.to_owned()),
    };
    let algorithm = match algorithm.trim_end_matches('.').to_ascii_lowercase().as_str() {
        "hmac-sha256" | "163" => TsigAlgorithm::HmacSha256,
        "hmac-sha384" | "164" => TsigAlgorithm::HmacSha384,
        "hmac-sha512" | "165" => TsigAlgorithm::HmacSha512,
        _ => return None,
    };
    let secret: String = secret.split_whitespace().collect();
    let secret = data_encoding::BASE64.decode(secret.as_bytes()).ok()?;
    TSigner::new(secret, algorithm, Name::from_ascii(name).ok()?, FUDGE_S).ok()
}

/// Splits a BIND configuration into words, dropping comments, quotes, braces and semicolons.
fn tokens(text: &str) -> Vec<&str> {
    let (mut tokens, mut rest) = (Vec::new(), text);
    let is_separator = |c: char| c.is_whitespace() || "{};".contains(c);
    loop {
        rest = rest.trim_start_matches(is_separator);
        let (token, after) = if rest.is_empty() {
            return tokens;
        } else if rest.starts_with('#') || rest.starts_with("//") {
            (None, rest.split_once('\n').map_or("", |(_, after)| after))
        } else if let Some(comment) = rest.strip_prefix("/*") {
            (None, comment.split_once("*/").map_or("", |(_, after)| after))
        } else if let Some(quoted) = rest.strip_prefix('"') {
            let (token, after) = quoted.split_once('"').unwrap_or((quoted, ""));
            (Some(token), after)
        } else {
            let (token, after) = rest.split_at(rest.find(is_separator).unwrap_or(rest.len()));
            (Some(token), after)
        };
        tokens.extend(token);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_of_tsig_keygen_is_read() {
        let text = "key \"mxfleet\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0IQ==\";\n};\n";
        let key = parse(text).unwrap();
        assert_eq!(key.key(), b"secret!");
        assert_eq!(key.signer_name().to_string(), "mxfleet.");
        assert!(parse("key mxfleet { algorithm hmac-sha512; secret \"AAAA\"; };").is_some());
    }

    #[test]
    fn other_formats_of_bind_are_read() {
        for text in [
            "# To activate this key, place it in named.conf\r\nkey \"a.test\" {\r\n\talgorithm \
             HMAC-SHA256;\r\n\tsecret \"c2Vj cmV0IQ==\";\r\n};\r\n# the key \"b\"",
            "/* key b */ key a.test { // x\nsecret c2VjcmV0IQ==; algorithm hmac-sha256 };",
            "a.test. IN KEY 512 3 163 c2Vj cmV0IQ==\n",
            "hmac-sha256:a.test:c2VjcmV0IQ==\n",
        ] {
            let key = parse(text).unwrap();
            assert_eq!((key.key(), &*key.signer_name().to_string()), (&b"secret!"[..], "a.test."));
        }
    }

    #[test]
    fn other_texts_are_rejected() {
        for text in [
            "",
            "key \"a\" { algorithm hmac-md5; secret \"AAAA\"; };",
            "key \"a\" { algorithm hmac-sha256; secret \"not base64!\"; };",
            "algorithm hmac-sha256; secret \"AAAA\";",
        ] {
            assert!(parse(text).is_none(), "{text}");
        }
    }
}
