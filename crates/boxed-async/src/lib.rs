//! The attribute [`macro@boxed_async`], which makes an `async fn` return a boxed future.
//!
//! The `async-trait` crate does the same, but it adds `where` clauses to each method. With those in scope, the compiler cannot reuse
//! its proofs that a type is `Send`, and repeats them for every method. See ADR 0013.

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident, quote};
use syn::visit_mut::VisitMut;
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, Pat, ReceiverKind, ReturnType, Signature, TraitItem,
    TypeReference, parse_macro_input, parse_quote,
};

/// Turns `async fn name(&self, key: &str) -> T` into `fn name<'call>(&'call self, key: &'call str) -> BoxFuture<'call, T>`.
///
/// Put it on a trait and its implementations to use the trait as `dyn Trait`. Put it on a large function that other crates await, so
/// that it is compiled once in its own crate instead of once in each of theirs. Every call allocates.
///
/// All borrowed arguments share one lifetime. If the function declares a lifetime, that one is used.
#[proc_macro_attribute]
pub fn boxed_async(arguments: TokenStream, item: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as syn::parse::Nothing);
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Fn(function) if function.sig.asyncness.is_some() => {
            box_future(&mut function.sig, Some(&mut function.block));
        }
        Item::Trait(definition) => {
            for item in &mut definition.items {
                if let TraitItem::Fn(method) = item {
                    box_future(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for item in &mut implementation.items {
                if let ImplItem::Fn(method) = item {
                    box_future(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            let message = "expected a trait, an impl block or an async fn";
            return syn::Error::new_spanned(other, message)
                .into_compile_error()
                .into();
        }
    }
    item.into_token_stream().into()
}

fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let lifetime = unify_lifetimes(signature);
    let output = match &signature.output {
        ReturnType::Default => quote!(()),
        ReturnType::Type(_, output) => quote!(#output),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<Box<dyn ::std::future::Future<Output = #output> + Send + #lifetime>>
    };
    let Some(body) = body else { return };
    let bindings = signature.inputs.iter_mut().enumerate().map(rebind_argument);
    let statements = &body.stmts;
    body.stmts = parse_quote! {
        Box::pin(async move {
            // An async block cannot declare its type. This branch sets it, so that return values are coerced as in a function.
            if let Some(output) = None::<#output> {
                return output;
            }
            #(#bindings)*
            #(#statements)*
        })
    };
}

/// Gives all borrowed arguments the same lifetime, and returns it. Without such arguments, the future is `'static`.
fn unify_lifetimes(signature: &mut Signature) -> Lifetime {
    let declared = signature.generics.lifetimes().next();
    let declared = declared.map(|parameter| parameter.lifetime.clone());
    let mut elided = ElidedLifetimes {
        replacement: declared.clone().unwrap_or_else(|| parse_quote!('call)),
        found: false,
    };
    for input in &mut signature.inputs {
        if let FnArg::Receiver(receiver) = input
            && let ReceiverKind::Reference(_, lifetime, _) = &mut receiver.kind
        {
            lifetime.get_or_insert_with(|| parse_quote!('_));
        }
        elided.visit_fn_arg_mut(input);
    }
    match declared {
        Some(lifetime) => lifetime,
        None if elided.found => {
            signature.generics.params.insert(0, parse_quote!('call));
            elided.replacement
        }
        None => parse_quote!('static),
    }
}

/// Returns statements that move an argument into the future, even if the body never uses it. It may be a guard.
fn rebind_argument((index, input): (usize, &mut FnArg)) -> impl ToTokens + use<> {
    match input {
        FnArg::Receiver(receiver) => {
            let receiver = receiver.self_token;
            quote!(let _ = &#receiver;)
        }
        FnArg::Typed(argument) => {
            let name = match &*argument.pat {
                Pat::Ident(pattern) => pattern.ident.clone(),
                _ => format_ident!("__argument{index}"),
            };
            let pattern = std::mem::replace(&mut *argument.pat, parse_quote!(#name));
            quote!(let _ = &#name; let #pattern = #name;)
        }
    }
}

/// Names the elided lifetimes of a type.
struct ElidedLifetimes {
    replacement: Lifetime,
    found: bool,
}

impl VisitMut for ElidedLifetimes {
    // Lifetimes behind a reference outlive it already, and may be invariant.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        self.visit_lifetime_mut(reference.lifetime.get_or_insert_with(|| parse_quote!('_)));
    }

    // In `Fn(&T)`, the lifetime belongs to each call of the closure.
    fn visit_parenthesized_generic_arguments_mut(
        &mut self,
        _: &mut syn::ParenthesizedGenericArguments,
    ) {
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.replacement.clone();
            self.found = true;
        }
    }
}
