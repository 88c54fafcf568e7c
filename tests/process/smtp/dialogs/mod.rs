//! SMTP dialogs in text files, played against a real listener. `script.rs` documents the format.

mod client;
mod cuts;
mod script;
mod server;
mod stop;

use std::path::Path;

async fn play_file(name: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/smtp/dialogs").join(name);
    let text = std::fs::read_to_string(&path).unwrap();
    let cases = script::parse(&text);
    assert!(!cases.is_empty(), "{name} has no case");
    let mut failed = Vec::new();
    for case in &cases {
        if let Err(why) = script::play(case).await {
            failed.push(format!("{name}: {}\n  {why}", case.title));
        }
    }
    assert!(failed.is_empty(), "\n{}", failed.join("\n"));
}

macro_rules! dialogs {
    ($($test:ident = $file:literal;)*) => {
        $(#[tokio::test]
        async fn $test() {
            play_file($file).await;
        })*

        #[test]
        fn every_dialog_file_is_played() {
            let played = [$($file),*];
            let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/process/smtp/dialogs");
            for entry in std::fs::read_dir(dir).unwrap() {
                let name = entry.unwrap().file_name().into_string().unwrap();
                assert!(!name.ends_with(".txt") || played.contains(&name.as_str()), "{name}");
            }
        }
    };
}

dialogs! {
    a_session_accepts_messages = "session.txt";
    only_crlf_dot_crlf_ends_a_message = "smuggling.txt";
    mail_is_not_relayed_to_other_domains = "relaying.txt";
    commands_are_parsed_strictly = "commands.txt";
    parameters_are_checked_and_kept = "parameters.txt";
    commands_must_have_the_right_sequence = "order.txt";
    messages_can_be_sent_in_chunks = "bdat.txt";
    starttls_resets_the_session = "starttls.txt";
    sessions_have_limits = "bounds.txt";
}
