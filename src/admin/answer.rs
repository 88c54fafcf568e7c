//! The macro that maps each admin call to its handler and its response type.
//!
//! Each enum of calls has an [`answers!`] table. A call without a row does not compile, and neither
//! does a row whose handler returns another type. The OpenAPI description is generated from the
//! same rows, and a debug build checks each client against them.

use serde::Serialize;
use serde_json::Value;

use super::protocol::ApiError;

/// The result of an admin call.
pub type Answer<T> = Result<T, ApiError>;

/// Generates the dispatcher and the response schemas for an enum of calls. The first line names the
/// enum and the parameters that handlers need. A row is `Variant { fields } => Type = answer;`. A
/// final row `..Variant(call) => module(call, ...);` delegates a nested enum to the table of that
/// module.
macro_rules! answers {
    (
        $call:ident($($argument:ident: $kind:ty),*);
        $(
            $verb:ident $({ $($fields:tt)* })? $(($($items:tt)*))? $(if $guard:expr)?
                => $answer:ty = $body:expr;
        )*
        $(..$subject:ident($nested:pat) => $($table:ident)::+($inner:ident $(, $more:expr)*);)*
    ) => {
        pub(crate) async fn answer(
            call: $call,
            $($argument: $kind),*
        ) -> crate::Answer<serde_json::Value> {
            match call {
                $($call::$verb $({ $($fields)* })? $(($($items)*))? $(if $guard)? => {
                    let answer: $answer = $body;
                    crate::answer::to_json(&answer)
                })*
                $($call::$subject($nested) => $($table)::+::answer($inner $(, $more)*).await,)*
            }
        }

        #[allow(unused_variables, reason = "the patterns are those of `answer`")]
        pub(crate) fn answer_type(call: &$call) -> std::any::TypeId {
            match call {
                $($call::$verb $({ $($fields)* })? $(($($items)*))? $(if $guard)? => {
                    std::any::TypeId::of::<$answer>()
                })*
                $($call::$subject($nested) => $($table)::+::answer_type($inner),)*
            }
        }

        /// Adds the response schemas of all calls whose command begins with `words`.
        #[allow(unreachable_pub, reason = "only some tables are exported")]
        pub fn add_schemas(
            words: &[&str],
            generator: &mut schemars::SchemaGenerator,
            schemas: &mut Vec<schemars::Schema>,
        ) {
            use crate::answer::begins_with;
            $(if begins_with(words, stringify!($verb)) {
                schemas.push(generator.subschema_for::<$answer>());
            })*
            $(if begins_with(words, stringify!($subject)) {
                $($table)::+::add_schemas(words.get(1..).unwrap_or_default(), generator, schemas);
            })*
        }
    };
}
pub(super) use answers;

pub(super) fn to_json(answer: &impl Serialize) -> Answer<Value> {
    serde_json::to_value(answer).map_err(|error| ApiError::unavailable(error.to_string()))
}

/// Returns whether the first of `words`, such as `ok-to-stop`, names `variant`. An empty list
/// matches every variant.
pub(super) fn begins_with(words: &[&str], variant: &str) -> bool {
    words.first().is_none_or(|word| word.replace('-', "").eq_ignore_ascii_case(variant))
}
