//! Generates the traits of the services in proto/internal, and their supporting code.

#[path = "build/model.rs"]
mod model;

use std::{error::Error, fs, path::PathBuf};

use heck::ToSnakeCase;
use model::{Method, Service};

#[expect(clippy::disallowed_methods, reason = "Cargo sets these variables")]
fn main() -> Result<(), Box<dyn Error>> {
    let folder = |name| std::env::var_os(name).map(PathBuf::from).ok_or(name);
    let protos = folder("CARGO_MANIFEST_DIR")?.join("../../../proto/internal");
    println!("cargo::rerun-if-changed={}", protos.display());
    let services = model::read(&protos)?;
    let mut calls = String::new();
    let mut traits = String::new();
    let mut fakes = String::new();
    let out = folder("OUT_DIR")?;
    for service in &services {
        calls += &call_types(service);
        traits += &service_trait(service);
        let is_extended = |by: &Service| by.extends.as_ref() == Some(&service.name);
        if !services.iter().any(is_extended) {
            traits += &dispatch(service);
            fakes += &fake(service);
        }
        if service.name == "Coordinator" {
            traits += &impl_macro(service);
            let messages = service.messages.join(", ");
            let text = format!("pub use holdfast_proto::internal::node::{{{messages}}};\n");
            fs::write(out.join("coordinator.rs"), text)?;
        }
    }
    fs::write(out.join("calls.rs"), calls)?;
    fs::write(out.join("traits.rs"), traits)?;
    fs::write(out.join("fakes.rs"), fakes)?;
    Ok(())
}

fn each<'m>(
    methods: impl IntoIterator<Item = &'m Method>,
    text: impl Fn(&Method) -> String,
) -> String {
    methods.into_iter().map(text).collect()
}

/// Generates one type that implements `Call` for each of the service's calls.
fn call_types(service: &Service) -> String {
    let name = &service.name;
    let module = service.name.to_snake_case();
    let types = each(&service.methods, |m| {
        format!("{}pub enum {} {{}}\n", m.docs, m.rpc)
    });
    let impls = each(&service.methods, |m| {
        let Method {
            call,
            rpc,
            idempotency,
            request,
            answer,
            ..
        } = m;
        format!(
            "impl Call for {call} {{
                const NAME: &'static str = {rpc:?};
                const IDEMPOTENCY: Idempotency = Idempotency::{idempotency};
                type Request = {};
                type Answer = {};
                type WireRequest = {};
                type WireAnswer = {};
            }}\n",
            request.rust_type, answer.rust_type, request.message, answer.message
        )
    });
    format!("/// The calls of [`crate::{name}`].\npub mod {module} {{\n{types}}}\n{impls}")
}

/// Generates the service's trait, and a blanket implementation for types that handle all its calls.
fn service_trait(service: &Service) -> String {
    let Service {
        name,
        docs,
        methods,
        ..
    } = service;
    let extends = service.extends.as_deref().unwrap_or("Send + Sync");
    let declared = each(methods, |m| format!("{}{};\n", m.docs, m.signature()));
    let handles = each(methods, |m| format!(" + Handle<{}>", m.call));
    let forwarded = each(methods, |m| {
        let Method {
            call,
            request,
            answer,
            ..
        } = m;
        format!(
            "{} {{
                {}
                let {} = <H as Handle<{call}>>::handle(self, {}).await?;
                Ok({})
            }}\n",
            m.signature(),
            request.owned_values(),
            answer.pattern,
            request.pattern,
            answer.only_value()
        )
    });
    format!(
        "{docs}#[async_trait]\npub trait {name}: {extends} {{\n{declared}}}
        #[async_trait]\nimpl<H: {extends}{handles}> {name} for H {{\n{forwarded}}}\n"
    )
}

/// Generates `Handle` implementations that forward each call to `handler`'s method of the same
/// name. With `has_once`, schema changes run through the handler's method `once`.
fn handles(service: &Service, handler: &str, has_once: bool) -> String {
    each(service.all_methods(), |m| {
        let Method {
            call,
            name,
            request,
            answer,
            ..
        } = m;
        let method = format!("self.{name}({})", request.passed_values());
        let result = if has_once && m.runs_once {
            format!("self.once(Box::pin({method})).await.map(drop)")
        } else {
            format!("{method}.await")
        };
        format!(
            "#[async_trait]
            impl Handle<{call}> for {handler} {{
                async fn handle(&self, {}: {}) -> Result<{}, Failure> {{
                    let {} = {result}?;
                    Ok({})
                }}
            }}\n",
            request.pattern,
            request.rust_type,
            answer.rust_type,
            answer.only_value(),
            answer.pattern
        )
    })
}

/// Generates the code with which a server dispatches calls to the service's trait object.
fn dispatch(service: &Service) -> String {
    let Service {
        name, full_name, ..
    } = service;
    let visits = each(service.all_methods(), |m| format!("Visit<{}> + ", m.call));
    let visited = each(service.all_methods(), |m| {
        format!("<V as Visit<{}>>::visit(visitor);\n", m.call)
    });
    handles(service, &format!("dyn {name}"), false)
        + &format!(
            "impl Service for dyn {name} {{ const NAME: &'static str = {full_name:?}; }}
            impl<V: {visits}> Calls<V> for dyn {name} {{
                fn visit_all(visitor: &mut V) {{\n{visited}}}
            }}\n"
        )
}

/// Generates a macro that implements the service's trait by forwarding to inherent methods. The
/// trait is not in scope there, so a missing method is a compile error rather than infinite
/// recursion.
fn impl_macro(service: &Service) -> String {
    let name = &service.name;
    let module = service.name.to_snake_case();
    format!(
        "/// Implements [`{name}`] for a type that has a method with the name of each call.
        #[macro_export]
        macro_rules! impl_{module} {{ ($service:ident) => {{
            mod {module}_calls {{
                use $crate::{{calls::*, signatures::*}};
                {}
            }}
        }} }}\n",
        handles(service, "super::$service", true)
    )
}

/// Generates a trait for fakes, of which a test implements only the calls that it expects.
fn fake(service: &Service) -> String {
    let name = &service.name;
    let function = service.name.to_snake_case();
    let extends = service.plain_supertrait.as_deref().unwrap_or("Send + Sync");
    let methods = each(service.all_methods(), |m| {
        format!(
            "{}{} {{ unexpected({:?}) }}\n",
            m.docs,
            m.signature(),
            m.name
        )
    });
    format!(
        "/// A fake of [`crate::{name}`].
        #[async_trait]\npub trait {name}: {extends} {{\n{methods}}}
        /// The service that a fake stands for.
        pub fn {function}(fake: Arc<dyn {name}>) -> Arc<dyn crate::{name}> {{ Arc::new(Fake(fake)) }}\n"
    ) + &handles(service, &format!("dyn {name}"), false)
}
