use clap::{Args, CommandFactory};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::UNIX_EPOCH;
use tokio::time::Instant;

use super::sources::{own_arguments, parse_file};
use super::*;
use crate::id::NodeId;
use crate::identity::{DevAuthority, Identity, Token};
use crate::util::text;

#[test]
fn files_are_read_as_editors_and_shells_save_them() {
    let text = "# Grüße\npeers = 3\ncontacts = [\"a\", \"b:1\"]\n";
    let expected =
        Settings { peers: Some(3), contacts: vec!["a".into(), "b:1".into()], ..Settings::default() };
    for bytes in text::as_saved(text) {
        assert_eq!(parse_file(&bytes).unwrap(), expected, "{bytes:?}");
    }
    assert_eq!(parse_file(b"").unwrap(), Settings::default());
    for wrong in [&b"\xff\xfe\x00\xd8"[..], b"\x80", b"\0", b"peers = \"x\"", b"peer = 3"] {
        assert!(parse_file(wrong).is_err(), "{wrong:?}");
    }
    for (pasted, character) in [("peers =\u{a0}3", "U+00A0"), ("zone = “a”", "U+201C")] {
        assert!(parse_file(pasted.as_bytes()).unwrap_err().contains(character), "{pasted}");
    }
    let typo = parse_file(b"peers = 3\ndata_dir = \"x\"").unwrap_err();
    assert!(typo.contains("line 2") && typo.contains("data-dir"), "{typo}");
}

#[test]
fn the_command_line_goes_before_the_file_and_its_paths_are_beside_it() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.toml");
    std::fs::write(&file, "peers = 3\nidentity = \"me\"\nlisten = \" \"\nhttp = \"::1\"\ncontacts = [\"a\"]")
        .unwrap();
    let given = Settings {
        settings: Some(file.clone()),
        contacts: vec![" b\r".into()],
        node: Some("w1\n".into()),
        ..Settings::default()
    };
    let complete = given.merged().unwrap().settings;
    assert_eq!(complete.identity, Some(dir.path().join("me")));
    assert_eq!((complete.peers, complete.listen, complete.contacts), (Some(3), None, vec!["b".into()]));
    assert_eq!((complete.node.as_deref(), complete.http.as_deref()), (Some("w1"), Some("::1")));
    std::fs::remove_file(&file).unwrap();
    let gone =
        Settings { settings: Some(file.clone()), ..Settings::default() }.merged().map(drop).unwrap_err();
    assert!(gone.contains("x.toml"), "{gone}");
}

#[tokio::test]
async fn a_missing_setting_is_an_error_that_says_what_to_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = NodeId::new("w1").unwrap();
    Identity::development("test", &node).unwrap().save(dir.path()).unwrap();
    let identity = Some(dir.path().to_owned());
    let data_dir = Some(dir.path().join("data"));
    let why = async |settings: Settings| settings.describe().await.map(drop).unwrap_err().to_string();

    let without_identity = why(Settings { data_dir: data_dir.clone(), ..Settings::default() }).await;
    assert!(
        without_identity.contains("--identity") && without_identity.contains("cert issue"),
        "{without_identity}"
    );
    let without_data = why(Settings { identity: identity.clone(), ..Settings::default() }).await;
    assert!(without_data.contains("STANDIN_DATA_DIR"), "{without_data}");
    let both = Settings { identity, data_dir, ..Settings::default() };
    let without_contacts = why(Settings { peers: Some(3), ..both.clone() }).await;
    assert!(without_contacts.contains("contacts = [\"HOST\", \"HOST\"]"), "{without_contacts}");
    let no_address = why(Settings { listen: Some("not here".into()), ..both.clone() }).await;
    assert!(no_address.contains("`listen`") && no_address.contains("10.0.0.7:7400"), "{no_address}");
    let no_port = why(Settings { clients: Some("not here".into()), ..both.clone() }).await;
    assert!(no_port.contains("`clients`") && no_port.contains("10.0.0.7:7401"), "{no_port}");
    let elsewhere = Settings { identity: Some(dir.path().join("x")), ..both.clone() };
    assert!(why(elsewhere).await.contains("node.pem"));

    let alone = both.describe().await.unwrap();
    assert_eq!(alone.peers, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_takes_a_new_certificate_while_it_runs() {
    let dir = tempfile::tempdir().unwrap();
    let (node, authority) = (NodeId::new("w1").unwrap(), DevAuthority::create("test").unwrap());
    let issue = |days: u64| {
        let now = UNIX_EPOCH + Duration::from_secs(crate::identity::now());
        authority.issue_for(&node, now, now + Duration::from_secs(days * 24 * 3600)).unwrap()
    };
    issue(100).save(dir.path()).unwrap();
    let settings = Settings {
        identity: Some(dir.path().to_owned()),
        data_dir: Some(dir.path().join("data")),
        listen: Some("127.0.0.1:0".into()),
        ..Settings::default()
    };
    let peer = settings.describe().await.unwrap().builder.start().await.unwrap();
    let before = peer.certificate_expires(&node).unwrap();
    let new = issue(200);
    std::fs::write(dir.path().join("node.pem"), new.chain_pem()).unwrap();
    std::fs::write(dir.path().join("node.key"), new.key_pem()).unwrap();
    let end = Instant::now() + Duration::from_secs(60);
    while peer.certificate_expires(&node).unwrap() == before {
        assert!(Instant::now() < end, "it keeps the old one");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    peer.shutdown().await;
}

#[test]
fn embedded_settings_add_no_api_documentation_to_the_help() {
    let mut command = Settings::augment_args(clap::Command::new("program"));
    let help = command.render_long_help().to_string();
    assert!(help.starts_with("Usage: program"), "{help}");
}

fn from_flags(flags: &str) -> Result<Settings, clap::Error> {
    CommandLine::try_parse_from(["job"].into_iter().chain(flags.split(' '))).map(|line| line.settings)
}

#[test]
fn an_unknown_argument_gets_a_hint() {
    for (typed, meant) in [
        ("--leave-within 5s", "'--job-leave-within'"),
        ("--resources=a=1", "'--task-resources'"),
        ("input.txt", "Job::start_with"),
    ] {
        let text = sources::with_hint(from_flags(typed).unwrap_err()).to_string();
        assert!(text.contains(meant), "{text}");
    }
}

#[test]
fn flags_and_keys_mean_the_same() {
    let flags = "--peers 3 --contacts a --job-token-file t --job-zone 1 --job-timing WAN --job-copies majority \
        --job-failover-after 2m --job-leave-within 25s --job-stable yes --job-program 17 --clients false";
    let file = "peers = '3'\ncontacts = 'a'\ntoken-file = 't'\nzone = 1\ntiming = 'wan'\ncopies = 'Majority'\n\
        failover-after = '120s'\nleave-within = '25 s'\nstable = true\n\
        program = 17\nclients = false\njob-progress = ''";
    let expected = Settings {
        peers: Some(3),
        contacts: vec!["a".into()],
        token_file: Some("t".into()),
        zone: Some("1".into()),
        timing: Some(Timing::wan()),
        copies: Some(Copies::Majority),
        failover_after: Some(Duration::from_secs(120)),
        leave_within: Some(Duration::from_secs(25)),
        stable: Some(true),
        program: Some(17),
        clients: Some("false".into()),
        ..Settings::default()
    };
    assert_eq!(from_flags(flags).unwrap(), expected);
    assert_eq!(parse_file(file.as_bytes()).unwrap(), expected);
    assert_eq!(parse_file(b"copies = 3").unwrap().copies, Some(Copies::Count(3)));
}

#[test]
fn a_job_recovers_after_a_minute_unless_a_flag_or_a_key_says_otherwise() {
    let flags =
        from_flags("--job-savepoints s3://b/p --job-savepoint-every 5m --job-recover-after Never").unwrap();
    let file =
        parse_file(b"savepoints = 's3://b/p'\nsavepoint-every = '5m'\nrecover-after = 'never'").unwrap();
    assert_eq!(flags, file);
    assert_eq!((file.savepoint_every, file.recovery_delay()), (Some(Duration::from_secs(300)), None));
    let delay =
        |text: &str| parse_file(text.as_bytes()).unwrap().recovery_delay().map(|delay| delay.as_secs());
    assert_eq!(["", "recover-after = '20s'"].map(delay), [Some(60), Some(20)]);
}

#[test]
fn only_a_directory_of_savepoints_is_resolved_against_the_file() {
    let resolve =
        |text: &str| savepoints::resolve(text.into(), Path::new("/etc"), Some(Path::new("/home/ann")));
    let given = ["saved", "~/saved", "/saved", "s3://bucket/job", "s3:/typo", "off"];
    let expected = ["/etc/saved", "/home/ann/saved", "/saved", "s3://bucket/job", "s3:/typo", "off"];
    assert_eq!(given.map(|text| resolve(text).unwrap()), expected);
}

#[tokio::test]
async fn an_invalid_value_in_the_file_is_refused_with_its_key_and_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.toml");
    Token::generate().unwrap().save(dir.path().join("token")).unwrap();
    for (line, cause) in [
        ("peers = 0", "from 1 to 4096"),
        ("peers = -1", "from 1 to 4096"),
        ("peers = 5000", "from 1 to 4096"),
        ("peers = 2.5", "whole number"),
        ("leave-within = 25", "with a unit"),
        ("leave-within = '25ms'", "between 1s and 1day"),
        ("failover-after = '5M'", "between 0s and 30days"),
        ("timing = 'fast'", "lan or wan"),
        ("copies = 256", "majority"),
        ("stable = 'maybe'", "true or false"),
        ("program = '1.2'", "whole number"),
        ("zone = '${ZONE}'", "not expanded"),
        ("contacts = [1]", "list of strings"),
        ("contacts = 'a https://b'", "is a URL"),
        ("listen = 7400", "has no host"),
        ("listen = '0.0.0.0:0'", "specific IP address"),
        ("listen = '127.0.0.1:65535'", "set `clients`"),
        ("advertise = '0.0.0.0'", "cannot connect"),
        ("clients = '127.0.0.1:7400'", "must differ"),
        ("http = '127.0.0.1:80800'", "invalid port"),
        ("node = 'a b'", "node id"),
        ("savepoint-every = '0s'", "between 1s and 30days"),
        ("give-up-after = 'soon'", "or never"),
        ("give-up-after = '0s'", "between 1s and 30days"),
        ("recover-after = 'soon'", "or never"),
        ("recover-after = '2days'", "between 1s and 1day"),
        ("identity = 'x'", "either a token or a certificate"),
    ] {
        std::fs::write(&file, format!("token-file = 'token'\ndata-dir = 'data'\n{line}")).unwrap();
        let settings = Settings { settings: Some(file.clone()), ..Settings::default() };
        let why = settings.describe().await.map(drop).unwrap_err().to_string();
        let key = line.split(' ').next().unwrap();
        assert!(why.contains(&format!("`{key}`")) && why.contains(cause), "{line}: {why}");
    }
}

#[tokio::test]
async fn a_named_file_without_settings_does_not_start_a_development_cluster() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("x.toml");
    for text in ["", "\u{feff}\r\n", "# peers = 3", "data-dir = ''"] {
        std::fs::write(&file, text).unwrap();
        let settings = Settings { settings: Some(file.clone()), ..Settings::default() };
        let why = settings.describe().await.map(drop).unwrap_err().to_string();
        assert!(why.contains("x.toml contains no settings"), "{why}");
    }
}

#[tokio::test]
async fn a_misplaced_token_is_refused_and_never_shown() {
    let dir = tempfile::tempdir().unwrap();
    let (file, token) = (dir.path().join("x.toml"), Token::generate().unwrap().expose());
    let check = |why: String| {
        assert!(why.contains("STANDIN_TOKEN") && !why.contains(&token[20..40]), "{why}");
    };
    let texts =
        ["token = 'T'", "token = T", "token: T", "T", "STANDIN_TOKEN=T", "secret = 'T'", "peers = 'T'"];
    for text in texts.into_iter().chain(["token-file = 'T'", "contacts = ['a', 'T']", "identity = 'T'"]) {
        // "TOKEN" contains a T as well.
        let (before, after) = text.rsplit_once('T').unwrap();
        std::fs::write(&file, format!("zone = 'a'\n{before}{token}{after}\n")).unwrap();
        let settings = Settings { settings: Some(file.clone()), ..Settings::default() };
        check(settings.describe().await.map(drop).unwrap_err().to_string());
    }
    check(parse_file(format!("token = '{}'", &token[15..]).as_bytes()).unwrap_err());
    for flags in [token.clone(), format!("--peers {token}")] {
        check(sources::without_tokens(from_flags(&flags).unwrap_err()).to_string());
    }
}

#[test]
fn embedded_settings_leave_common_names_to_the_program() {
    let names =
        ["zone", "timing", "copies", "stable", "token", "token_file", "failover_after", "leave_within"];
    let flags =
        ["zone", "timing", "copies", "stable", "token", "token-file", "failover-after", "leave-within"];
    let own = names.into_iter().zip(flags).map(|(id, flag)| clap::Arg::new(id).long(flag));
    let command = Settings::augment_args(clap::Command::new("program").args(own));
    command.clone().debug_assert();
    let matches = command.try_get_matches_from(["program", "--zone", "own", "--job-zone", "a"]).unwrap();
    let settings = <Settings as clap::FromArgMatches>::from_arg_matches(&matches).unwrap();
    assert_eq!(settings.zone.as_deref(), Some("a"));
}

#[test]
fn flags_of_the_settings_are_not_the_programs_own_arguments() {
    let all = "--steps 5 --peers 3 input --job-zone=a --job-program 17 --fast".split(' ').map(Into::into);
    assert_eq!(own_arguments(all, |_| true), ["--steps", "5", "input", "--fast"]);
}

#[test]
fn the_digest_covers_the_programs_own_arguments_even_if_they_are_named_like_settings() {
    let digest =
        |settings: &Settings, all: &str| settings.digest_of_arguments(all.split(' ').map(Into::into));
    let (none, flags) = (Settings::default(), "--data-dir a --peers=3");
    assert_eq!(digest(&from_flags(flags).unwrap(), &format!("input {flags}")), digest(&none, "input"));
    let others = ["input", "in put", "--data-dir a", "--data-dir b", "--peers many", "--peers few"];
    assert_eq!(BTreeSet::from(others.map(|all| digest(&none, all))).len(), others.len());
    assert_eq!(
        digest(&none, "input"),
        0x9895_e722_48b3_1f59,
        "jobs store the digest, so it must never change"
    );
}

#[test]
fn a_flag_belongs_to_the_program_unless_the_setting_has_its_value() {
    let flags = "--settings job.toml --data-dir state --contacts a,b --contacts c";
    let digest =
        |settings: &Settings, all: &str| settings.digest_of_arguments(all.split_whitespace().map(Into::into));
    let given = from_flags(flags).unwrap();
    assert_eq!(digest(&given, flags), digest(&given, ""));
    for settings in [given, Settings::default()] {
        for own in ["--settings model.json", "--data-dir inputs", "--contacts people.csv"] {
            assert_ne!(digest(&settings, own), digest(&settings, ""), "{own}");
        }
    }
}

#[test]
fn every_variable_means_the_same_as_its_flag_and_fills_only_a_field_that_is_not_set() {
    for flag in CommandLine::command().get_arguments() {
        let (name, variable) = (flag.get_long().unwrap(), flag.get_env().unwrap());
        let parse = |text| Some((text, from_flags(&format!("--{name} {text}")).ok()?));
        let (text, expected) =
            ["never", "3", "3s", "on", "wan", "gpu=3"].into_iter().find_map(parse).unwrap();
        let with = |given: Settings, text: &str| {
            given.or_environment(&|asked| (asked == variable).then(|| text.into())).unwrap()
        };
        assert_eq!(with(Settings::default(), text), expected, "{name}");
        assert_eq!(with(Settings::default(), " "), Settings::default(), "{name}");
        assert_eq!(with(expected.clone(), "overridden"), expected, "{name}");
    }
}

#[test]
fn the_reference_lists_every_key_flag_and_variable() {
    let page = std::fs::read_to_string("../docs/reference/settings.md").unwrap();
    let rows = page.lines().skip_while(|line| !line.starts_with("| Key in the file")).skip(2);
    let rows: Vec<&str> = rows.take_while(|line| line.starts_with('|')).collect();
    let cell = |row: &str, column| {
        Some(row.split(" | ").nth(column)?.split('`').nth(1)?.split(' ').next()?.to_owned())
    };

    let listed: BTreeSet<_> = rows.iter().map(|row| (cell(row, 1), cell(row, 2).unwrap())).collect();
    let names = |flag: &clap::Arg| {
        (
            Some(format!("--{}", flag.get_long().unwrap())),
            flag.get_env().unwrap().to_str().unwrap().to_owned(),
        )
    };
    let mut actual: BTreeSet<_> = CommandLine::command().get_arguments().map(names).collect();
    actual.insert((None, "STANDIN_TOKEN".to_owned()));
    assert_eq!(listed, actual);

    // serde lists the valid keys when it rejects one.
    let rejected = parse_file(b"unknown = 1").unwrap_err();
    let keys = rejected.split_once("expected one of").unwrap().1.split('`').skip(1).step_by(2);
    let listed: BTreeSet<String> = rows.iter().filter_map(|row| cell(row, 0)).collect();
    assert_eq!(listed, keys.map(str::to_owned).collect());
    for key in listed {
        assert!(page.contains(&format!("- **`{key}`**")), "{key} needs a description");
    }
}
