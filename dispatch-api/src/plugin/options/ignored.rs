//! Warns of the keys that are ignored when an application deserializes a plugin's options itself.

use serde::{Deserialize, Deserializer};

use super::problems::shown;

/// Defines an options struct whose `Deserialize` logs a warning for each key that it ignores.
///
/// Use it for options that applications embed in their own configuration. The first token is `sink`
/// or `source`; it selects the function that the warning recommends. Every field has its type's
/// default, and must have no `serde` attribute.
///
/// ```
/// dispatch_api::options_struct! {
///     sink
///     #[derive(Default, schemars::JsonSchema)]
///     #[serde(default)]
///     pub struct Options {
///         /// The file to append to.
///         pub path: Option<String>,
///     }
/// }
/// ```
#[macro_export]
macro_rules! options_struct {
    (
        $role:ident
        $(#[$attribute:meta])*
        pub struct $name:ident { $($(#[$of_field:meta])* pub $field:ident: $type:ty,)* }
    ) => {
        $(#[$attribute])*
        pub struct $name { $($(#[$of_field])* pub $field: $type,)* }

        impl<'de> ::serde::Deserialize<'de> for $name {
            fn deserialize<D: ::serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                #[derive(Default, ::serde::Deserialize)]
                #[serde(default)]
                struct $name { $($field: $type,)* }

                let read: $name = $crate::__private::deserialize_options(from, stringify!($role))?;
                Ok(Self { $($field: read.$field,)* })
            }
        }
    };
}

/// The implementation of [`options_struct!`].
///
/// # Errors
///
/// Returns the deserializer's error.
pub fn deserialize_options<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
    role: &str,
) -> Result<T, D::Error> {
    serde_ignored::deserialize(deserializer, |path| {
        // In the path, `?` marks an optional table. Remove it, because the user did not write it.
        let key = shown(&path.to_string().replace("?.", ""), 64);
        let advice = match (role, &*key) {
            ("sink", "format") => "use the sink's `from_options` or `with_format`",
            ("sink", "attributes") => "use the sink's `from_options`",
            (
                "sink",
                "kind" | "filter" | "ordering_key" | "ordered" | "concurrency" | "rate_limit",
            ) => "use `NamedSink::from_table`",
            ("source", "kind" | "max_attempts" | "dead_letter") => "use `BuiltSource::from_table`",
            _ => "check its spelling",
        };
        tracing::warn!("the option `{key}` of a {role} is ignored: {advice}");
    })
}
