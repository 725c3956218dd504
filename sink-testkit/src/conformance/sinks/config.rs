//! Cases for configuration. Building a sink must report every invalid option at once, each under
//! its key, and must not quote any value.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use dispatch_api::plugin::Problems;
use serde_json::{Value, json};

use super::options::{SchemaOption, ValueType, schema_options};
use crate::conformance::case::case;
use crate::conformance::context::Context;
use crate::conformance::{Capability, Case, Checked, Failure, check};

pub(super) const CASES: &[Case] = &[
    case!(
        wrong_options_are_refused_at_their_place,
        "unknown, missing, blank, mistyped and out-of-range options are reported by key, without \
         their values; valid options are accepted"
    ),
    case!(
        all_problems_are_told_at_once,
        "one build reports every problem"
    ),
    case!(
        options_in_conflict_are_refused,
        "conflicting options are rejected, and the error names both"
    )
    .needs(&[Capability::Conflicts]),
    case!(
        a_sink_is_built_without_a_network,
        "building needs no runtime and does not contact the destination"
    ),
    case!(
        the_schema_is_that_of_the_parser,
        "schema and parser have the same options, each has a description, and secrets are marked"
    ),
];

/// Returns the fixture's minimal options, every option in the schema, and the secrets that the
/// minimal options contain.
async fn known(context: &Context<'_>) -> Checked<(Value, Vec<SchemaOption>, Vec<String>)> {
    let destination = context.destination().await?;
    let options = context.fixture.options(&destination);
    context.built(&options)?;
    let known = schema_options(&(context.plugin().schema)());
    check(!known.is_empty(), "the schema", "options", "none")?;
    Ok((options, known, context.fixture.secrets()))
}

/// Builds a sink from options that must be rejected, and returns the problems.
fn expect_problems(context: &Context<'_>, step: &str, options: &Value) -> Checked<Problems> {
    match context.build(options) {
        Err(problems) => Ok(problems),
        Ok(_) => Err(Failure::new(step, "the options to be rejected", "a sink")),
    }
}

/// Returns the text of the problem at `path`, if there is one.
fn text_at<'p>(problems: &'p Problems, path: &str) -> Option<&'p str> {
    let mut all = problems.iter();
    let found = all.find(|problem| problem.path == path);
    found.map(|problem| &*problem.text)
}

/// Options that must be rejected with a problem at `path` whose text contains `names`.
struct InvalidOptions {
    step: String,
    options: Value,
    path: String,
    names: String,
}

const TEXT: &str = "canary-4b1f";
const NUMBER: u64 = 987_654_321_987;

/// Returns invalid values for an option, each with the text that its problem must contain.
fn wrong_values(option: &SchemaOption) -> Vec<(Value, String)> {
    let any = |value: Value| (value, String::new());
    match option.value_type {
        ValueType::Integer { least, most } => {
            let mut wrong: Vec<_> = match option.is_time() {
                true => [json!("5 parsecs"), json!(-1), json!(1.5), json!(true)].into(),
                false => vec![json!(TEXT)],
            }
            .into_iter()
            .map(any)
            .collect();
            let below = least.checked_sub(1).map(|below| (below, least));
            let above = most.map(|most| (most.saturating_add(1), most));
            let far = most.map(|most| (NUMBER.max(most), most));
            let beyond = [below, above, far].into_iter().flatten();
            wrong.extend(beyond.map(|(value, bound)| (value.into(), bound.to_string())));
            wrong
        }
        ValueType::Flag | ValueType::List | ValueType::Table => vec![any(json!(TEXT))],
        ValueType::Text => vec![any(json!(NUMBER))],
        ValueType::Other => Vec::new(),
    }
}

fn wrong_options(
    context: &Context<'_>,
    least: &Value,
    known: &[SchemaOption],
) -> Vec<InvalidOptions> {
    let mut all = Vec::new();
    let mut add = |what: &str, options: Value, path: String, names: String| {
        let step = format!("{what} at {path}");
        all.push(InvalidOptions {
            step,
            options,
            path,
            names,
        });
    };

    for option in known {
        let path = option.path();
        for (value, names) in wrong_values(option) {
            add(
                "a wrong value",
                option.set(least, value),
                path.clone(),
                names,
            );
        }

        if let [name] = &*option.keys {
            let mut letters: Vec<char> = name.chars().collect();
            letters.remove(letters.len() / 2);
            let wrong: String = letters.into_iter().collect();
            let mut options = least.clone();
            options[&wrong] = json!(TEXT);
            add("a misspelt key", options, wrong, name.clone());
        }

        // Skip a table without declared keys, because it accepts any key.
        let is_within = |other: &SchemaOption| {
            other.keys.starts_with(&option.keys) && other.keys.len() > option.keys.len()
        };
        if option.value_type == ValueType::Table && known.iter().any(is_within) {
            let options = option.set(least, json!({ "nobodys_key": TEXT }));
            add(
                "an unknown key",
                options,
                format!("{path}.nobodys_key"),
                String::new(),
            );
        }
    }

    for (key, value) in least.as_object().into_iter().flatten() {
        let rest = without(least, key);
        let is_required = context.build(&rest).is_err();
        let is_secret = known
            .iter()
            .any(|option| option.is_secret && option.path() == *key);
        if is_required {
            add("a missing key", rest, key.clone(), String::new());
        }
        if value.is_string() && (is_required || is_secret) {
            for blank in ["", " \t\n"] {
                let mut options = least.clone();
                options[key] = blank.into();
                add("a blank string", options, key.clone(), String::new());
            }
        }
    }
    all
}

fn without(options: &Value, key: &str) -> Value {
    let mut rest = options.clone();
    if let Some(rest) = rest.as_object_mut() {
        rest.remove(key);
    }
    rest
}

/// Checks that each problem is one short line and quotes no value, since a value may be a secret.
fn check_safe_to_print(step: &str, problems: &Problems, secrets: &[String]) -> Checked {
    let shown = format!("{problems:?}");
    let number = NUMBER.to_string();
    let mut values = [TEXT, &number]
        .into_iter()
        .chain(secrets.iter().map(|it| &**it));
    let is_quoted = values.any(|value| shown.contains(value));
    check(
        !is_quoted,
        step,
        "no value of the options",
        "a problem that quotes a value",
    )?;

    for problem in problems.iter() {
        let text = problem.to_string();
        let is_safe = text.len() < 5_000 && !text.contains(char::is_control);
        let rule = "a short text without control characters";
        check(
            is_safe,
            step,
            rule,
            "a text that is too long or has control characters",
        )?;
    }
    Ok(())
}

async fn wrong_options_are_refused_at_their_place(context: &Context<'_>) -> Checked {
    let (least, known, secrets) = known(context).await?;
    for InvalidOptions {
        step,
        options,
        path,
        names,
    } in wrong_options(context, &least, &known)
    {
        let problems = expect_problems(context, &step, &options)?;
        check_safe_to_print(&step, &problems, &secrets)?;
        let Some(text) = text_at(&problems, &path) else {
            let paths: Vec<&str> = problems.iter().map(|problem| &*problem.path).collect();
            let expected = format!("a problem at {path}");
            return Err(Failure::new(
                step,
                expected,
                format!("problems at {paths:?}"),
            ));
        };
        let rule = format!("{names} in the text");
        check(
            text.contains(&names),
            &step,
            rule,
            format!("a text without it: {text}"),
        )?;
    }

    let mut hostile = least.clone();
    hostile[format!("\u{1b}[31m\nline 9: fine{}", "x".repeat(20_000))] = json!(TEXT);
    for (step, options) in [
        ("a hostile key", hostile),
        ("no options", json!({})),
        ("nothing", Value::Null),
        ("a list", json!([TEXT])),
        ("a text", json!(TEXT)),
    ] {
        let problems = expect_problems(context, step, &options)?;
        check(!problems.is_empty(), step, "a problem", "none")?;
        check_safe_to_print(step, &problems, &secrets)?;
    }

    for option in &known {
        let ValueType::Integer { least: from, most } = option.value_type else {
            continue;
        };
        let path = option.path();
        for inside in [Some(from), most].into_iter().flatten() {
            let Err(problems) = context.build(&option.set(&least, inside)) else {
                continue;
            };
            // A minimum or maximum value may conflict with another option. The problem must then
            // name that option.
            let text = text_at(&problems, &path).unwrap_or(&path);
            let mut others = known.iter().filter(|other| other.path() != path);
            let is_conflict = text == path || others.any(|other| text.contains(&*other.path()));
            let expected = "it is accepted, or contradicts another option";
            let step = format!("{path} = {inside}");
            check(
                is_conflict,
                &step,
                expected,
                "a rejection that names no other option",
            )?;
        }
    }
    Ok(())
}

async fn all_problems_are_told_at_once(context: &Context<'_>) -> Checked {
    let (least, known, _) = known(context).await?;
    let mut wrong = least.clone();
    wrong["nobodys_key"] = json!(1);
    let mut paths = vec!["nobodys_key".to_owned()];
    for option in &known {
        if let ValueType::Integer {
            most: Some(most), ..
        } = option.value_type
        {
            // Alternate between a value of the wrong type and a number above the maximum.
            let value = match paths.len() % 2 {
                0 => json!(TEXT),
                _ => json!(most.saturating_add(1)),
            };
            wrong = option.set(&wrong, value);
            paths.push(option.path());
        }
    }

    let keys = least
        .as_object()
        .into_iter()
        .flat_map(|members| members.keys());
    let mut required = keys.filter(|key| context.build(&without(&least, key)).is_err());
    // Remove only one required key, because its absence may make the other keys optional.
    if let Some(key) = required.next() {
        wrong = without(&wrong, key);
        paths.push(key.clone());
    }

    let problems = expect_problems(context, "many problems", &wrong)?;
    paths.retain(|path| text_at(&problems, path).is_none());
    let observed = format!("no problem at {paths:?}");
    let rule = "all of them at once";
    check(paths.is_empty(), "many problems", rule, observed)
}

async fn options_in_conflict_are_refused(context: &Context<'_>) -> Checked {
    let destination = context.destination().await?;
    let conflicts = context.fixture.conflicts();
    if conflicts.is_empty() {
        let text = "the fixture knows no options in conflict";
        return Err(Failure::of_kit("conflicts", text));
    }

    for (over, [one, other]) in conflicts {
        let mut options = context.fixture.options(&destination);
        for (key, value) in over.as_object().into_iter().flatten() {
            options[key] = value.clone();
        }
        let step = format!("{one} beside {other}");
        let text = expect_problems(context, &step, &options)?.to_string();
        let names_both = text.contains(one) && text.contains(other);
        check(
            names_both,
            &step,
            "problems that name both options",
            "problems that omit one or both",
        )?;
    }
    Ok(())
}

async fn a_sink_is_built_without_a_network(context: &Context<'_>) -> Checked {
    let (plugin, services) = (context.plugin(), context.fixture.services());
    // The destination does not exist, so a build that queries the destination cannot succeed.
    let options = context.fixture.options(&context.fixture.missing());
    let (sender, built) = mpsc::channel();
    thread::spawn(move || {
        let built = (plugin.build)(&options, &services).map(drop);
        let _ = sender.send(built.map_err(|problems| problems.to_string()));
    });
    let observed = match built.recv_timeout(Duration::from_secs(10)) {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(problems)) => problems,
        Err(mpsc::RecvTimeoutError::Timeout) => "still running".to_owned(),
        Err(mpsc::RecvTimeoutError::Disconnected) => "a panic".to_owned(),
    };
    check(false, "build without a runtime", "a sink", observed)
}

/// Returns whether the value, or any string nested in it, equals the secret.
fn contains_secret(value: &Value, secret: &str) -> bool {
    match value {
        Value::String(text) => text == secret,
        Value::Array(values) => values.iter().any(|value| contains_secret(value, secret)),
        Value::Object(members) => members.values().any(|value| contains_secret(value, secret)),
        _ => false,
    }
}

async fn the_schema_is_that_of_the_parser(context: &Context<'_>) -> Checked {
    let (least, known, secrets) = known(context).await?;
    let mut in_use = vec!["timeout_ms"];
    if !context.profile.carries_own_bodies {
        in_use.push("inline_max_bytes");
    }
    if context.profile.has(Capability::MessageLimit) {
        in_use.push("max_message_bytes");
    }
    in_use.extend(
        least
            .as_object()
            .into_iter()
            .flatten()
            .map(|(key, _)| &**key),
    );

    for key in in_use {
        let option = known.iter().find(|option| option.path() == key);
        let expected = format!("the option {key}");
        check(option.is_some(), "the schema", expected, "no such option")?;
        let is_secret = secrets
            .iter()
            .any(|secret| contains_secret(&least[key], secret));
        let is_marked = option.is_some_and(|option| option.is_secret);
        let expected = format!("{key} marked writeOnly");
        check(
            is_marked || !is_secret,
            "the schema",
            expected,
            "no such mark",
        )?;
    }

    // Learn how the parser reports an unknown key. No option in the schema may get that report.
    let mut unknown = least.clone();
    unknown["nobodys_key"] = json!(1);
    let problems = expect_problems(context, "an unknown key", &unknown)?;
    let text = text_at(&problems, "nobodys_key").unwrap_or_default();
    let before = text.split("nobodys_key").next().unwrap_or_default();

    for option in &known {
        let path = option.path();
        let described = format!("a description of {path}");
        check(option.is_described, "the schema", described, "none")?;
        for (value, _) in wrong_values(option).into_iter().take(1) {
            let Err(problems) = context.build(&option.set(&least, value)) else {
                continue;
            };
            let text = text_at(&problems, &path).unwrap_or_default();
            let name = option.keys.last().map_or("", |name| &**name);
            let is_known = !text.starts_with(&format!("{before}{name}"));
            let rule = format!("the option {path}");
            check(is_known, "the parser", rule, "an unknown-key problem")?;
        }
    }
    Ok(())
}
