//! Exports request traces to an OpenTelemetry collector. Disabled unless `otlp_endpoint` is set.
//!
//! The spans use the target [`TARGET`], which is not logged. Without a collector they are disabled and cost
//! almost nothing. A request with a `traceparent` header joins its caller's trace.

/// The tracing target of request spans.
pub const TARGET: &str = "quorate::calls";

pub use exporter::{Traces, adopt};

#[cfg(feature = "otlp")]
mod exporter {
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

    use crate::logging::ExtraLayer;

    /// Exports spans to the collector.
    pub struct Traces {
        provider: SdkTracerProvider,
    }

    impl Traces {
        /// Starts the exporter and returns the layer that feeds it. If the collector is unreachable, spans
        /// are dropped.
        ///
        /// # Errors
        /// Fails if `endpoint` is not a valid URL.
        pub fn start(endpoint: &str) -> Result<(Traces, ExtraLayer), String> {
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

        /// Flushes the remaining spans and shuts the exporter down.
        pub async fn end(self) {
            // `shutdown` blocks until the exporter has finished, and the exporter runs on the async runtime.
            // Call it on a blocking thread, so that the runtime can keep running the exporter.
            let ended = tokio::task::spawn_blocking(move || self.provider.shutdown());
            if let Ok(Err(error)) = ended.await {
                tracing::debug!(%error, "failed to flush traces at shutdown");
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

    /// Sets the span's parent from the request's `traceparent` header, if there is one.
    pub fn adopt(span: &Span, headers: &http::HeaderMap) {
        if !span.is_disabled() && headers.contains_key("traceparent") {
            let caller = TraceContextPropagator::new().extract(&Headers(headers));
            // `set_parent` fails only for a span that has already ended, so the error is ignored.
            let _ = span.set_parent(caller);
        }
    }
}

#[cfg(not(feature = "otlp"))]
mod exporter {
    use tracing::Span;

    use crate::logging::ExtraLayer;

    /// Placeholder for builds without the `otlp` feature. It cannot be constructed.
    pub enum Traces {}

    impl Traces {
        /// Reports that this build cannot export traces.
        ///
        /// # Errors
        /// Always.
        pub fn start(_endpoint: &str) -> Result<(Traces, ExtraLayer), String> {
            Err("this build cannot export traces. Install a packaged build, or build with: cargo build --release".into())
        }

        /// Unreachable, because no `Traces` value exists in this build.
        pub async fn end(self) {
            match self {}
        }
    }

    /// Does nothing, because this build does not export spans.
    pub fn adopt(_span: &Span, _headers: &http::HeaderMap) {}
}
