//! Traces of calls, sent to an OpenTelemetry collector: off unless `otlp_endpoint` is set.
//!
//! The spans have the target [`TARGET`], which no log shows. Without a collector nobody is interested in them, and they cost next
//! to nothing. A call belongs to its caller's trace if it has a `traceparent` header.

/// What the spans of calls name as their target.
pub const TARGET: &str = "quorate::calls";

pub use of_this_build::{Traces, adopt};

#[cfg(feature = "otlp")]
mod of_this_build {
    use opentelemetry::propagation::{Extractor, TextMapPropagator};
    use opentelemetry::trace::TracerProvider;
    use opentelemetry::{KeyValue, global};
    use opentelemetry_otlp::{SpanExporter, WithExportConfig};
    use opentelemetry_sdk::Resource;
    use opentelemetry_sdk::propagation::TraceContextPropagator;
    use opentelemetry_sdk::trace::SdkTracerProvider;
    use tracing::{Level, Span};
    use tracing_opentelemetry::OpenTelemetrySpanExt;
    use tracing_subscriber::filter::Targets;
    use tracing_subscriber::{Layer, Registry};

    use crate::logging::Further;

    /// The way to the collector.
    pub struct Traces {
        provider: SdkTracerProvider,
    }

    impl Traces {
        /// Begins to send spans; the layer gathers them. A collector that does not answer costs spans, and nothing else.
        ///
        /// # Errors
        /// The endpoint is no URL.
        pub fn start(endpoint: &str) -> Result<(Traces, Further), String> {
            let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
            let exporter = exporter.map_err(|error| error.to_string())?;
            let version = KeyValue::new("service.version", env!("CARGO_PKG_VERSION"));
            let resource = Resource::builder().with_service_name("quorate").with_attribute(version).build();
            let provider =
                SdkTracerProvider::builder().with_batch_exporter(exporter).with_resource(resource).build();
            let layer = tracing_opentelemetry::layer::<Registry>().with_tracer(provider.tracer("quorate"));
            let layer = layer.with_filter(Targets::new().with_target(super::TARGET, Level::TRACE));
            global::set_text_map_propagator(TraceContextPropagator::new());
            Ok((Traces { provider }, Box::new(layer)))
        }

        /// Sends what is left.
        pub async fn end(self) {
            // The exporter needs this thread.
            let ended = tokio::task::spawn_blocking(move || self.provider.shutdown());
            if let Ok(Err(error)) = ended.await {
                tracing::debug!(%error, "the last traces could not be sent");
            }
        }
    }

    struct Headers<'a>(&'a http::HeaderMap);

    impl Extractor for Headers<'_> {
        fn get(&self, key: &str) -> Option<&str> {
            self.0.get(key)?.to_str().ok()
        }

        fn keys(&self) -> Vec<&str> {
            self.0.keys().map(http::HeaderName::as_str).collect()
        }
    }

    /// Makes a call part of its caller's trace.
    pub fn adopt(span: &Span, headers: &http::HeaderMap) {
        if !span.is_disabled() && headers.contains_key("traceparent") {
            let caller = TraceContextPropagator::new().extract(&Headers(headers));
            // Only a span that has ended could not be adopted.
            let _ = span.set_parent(caller);
        }
    }
}

#[cfg(not(feature = "otlp"))]
mod of_this_build {
    use tracing::Span;

    use crate::logging::Further;

    /// This build sends none.
    pub enum Traces {}

    impl Traces {
        /// Refuses.
        ///
        /// # Errors
        /// Always.
        pub fn start(_endpoint: &str) -> Result<(Traces, Further), String> {
            Err("this build sends no traces. The packages do; or build with: cargo build --features quorate-server/otlp".into())
        }

        /// There is nothing to end.
        pub async fn end(self) {
            match self {}
        }
    }

    /// Nobody gathers spans.
    pub fn adopt(_span: &Span, _headers: &http::HeaderMap) {}
}
