//! The `#[standin::actor]` attribute, which turns an actor's methods into messages.
//!
//! The implementation has four private modules:
//!
//! - `block` parses the `impl` block.
//! - `method` parses one method, and reports an error if it cannot be a message.
//! - `types` inspects the types in method signatures.
//! - `output` generates the code that you would otherwise write by hand.
#![forbid(unsafe_code)]

mod block;
mod method;
mod output;
#[cfg(test)]
mod tests;
mod types;

use proc_macro2::TokenStream;

/// Generates a message type and a handler for each `pub async fn` method in an actor's `impl` block.
///
/// - Restricted visibility, such as `pub(crate)`, counts as `pub`. A method takes `&mut self`, or `&self` if it is
///   read-only. Other methods are unchanged.
/// - Arguments and replies must be serializable, and own their data. An argument `ctx: &mut Context<Self>` or
///   `ctx: &Context<Self>` receives the handler's context, and is not part of the message.
/// - `kind = "account"` also generates `impl Actor`. Omit it to write that yourself, for example to set a policy.
/// - An actor can have only one such block. Register it with `Kind::of::<Account>().methods()`, and add hand-written
///   messages with `handles`.
///
/// For `Account::deposit(cents)`, the attribute generates the message `AccountDeposit { cents }`, which you can also
/// pass to a timer, and a method of the trait `AccountCalls`. A client's handle shadows a method named `client`, so
/// call that one as `AccountCalls::client(&handle)`.
#[proc_macro_attribute]
pub fn actor(arguments: proc_macro::TokenStream, item: proc_macro::TokenStream) -> proc_macro::TokenStream {
    expand(arguments.into(), item.into()).into()
}

fn expand(arguments: TokenStream, item: TokenStream) -> TokenStream {
    match block::read(arguments, item.clone()) {
        Ok((block, faults)) => output::write(&block, faults),
        // The item stays, or each use of it would be one more error.
        Err(error) => TokenStream::from_iter([item, error.into_compile_error()]),
    }
}
