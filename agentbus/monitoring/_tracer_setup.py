"""Sets up the OpenTelemetry SDK: the default provider, and a tracer that takes its ids and sampling from agentbus."""

from __future__ import annotations

import atexit
import os
import threading
from typing import Any

from opentelemetry import trace
from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import SERVICE_NAME, Resource
from opentelemetry.sdk.trace import Tracer, TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
from opentelemetry.sdk.trace.sampling import ALWAYS_ON, TraceIdRatioBased
from opentelemetry.trace import NonRecordingSpan, Span, SpanContext, SpanKind

from .._lowlevel import get_logger
from .._version import __version__

SCHEMA_URL = "https://opentelemetry.io/schemas/1.38.0"
"""The version of the semantic conventions."""
EXIT_S = 2.0
"""How long a process that exits waits for the export of its last spans."""
_NO_PARENT = Context()


def default_provider() -> TracerProvider:
    """Return the global provider. If it is not one of the SDK, create one that exports OTLP over HTTP."""
    found = trace.get_tracer_provider()
    if isinstance(found, TracerProvider):
        return found
    if os.environ.get("OTEL_EXPORTER_OTLP_PROTOCOL") == "grpc":
        get_logger("agentbus").warning(
            "traces are exported over HTTP, not gRPC", remedy="use the collector's HTTP port, which is usually 4318"
        )
    resource = Resource.create()
    if str(resource.attributes.get(SERVICE_NAME)).startswith("unknown_service"):
        resource = resource.merge(Resource({SERVICE_NAME: "agentbus"}))
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    _shut_down_at_exit(provider)
    if isinstance(found, trace.ProxyTracerProvider):
        trace.set_tracer_provider(provider)
    return provider


def _shut_down_at_exit(provider: TracerProvider) -> None:
    """Limit the shutdown to `EXIT_S`. The SDK's own would delay the exit by up to 30 s if the collector is down."""

    def at_exit() -> None:
        thread = threading.Thread(target=provider.shutdown, name="agentbus: shutdown of traces", daemon=True)
        thread.start()
        thread.join(EXIT_S)

    atexit.register(at_exit)


class _GivenIds(RandomIdGenerator, threading.local):
    """Gives the next span of this thread the ids in its attributes."""

    trace_id = span_id = 0

    def generate_trace_id(self) -> int:
        return self.trace_id

    def generate_span_id(self) -> int:
        return self.span_id or super().generate_span_id()

    def is_trace_id_random(self) -> bool:
        return False


_IDS = _GivenIds()


class SpanStarter:
    """Starts spans with given ids. `sample` is the fraction of traces to record, or None for the provider's sampler."""

    def __init__(self, provider: TracerProvider, sample: float | None) -> None:
        self._sampler = provider.sampler
        self._bound = None if sample is None else TraceIdRatioBased.get_bound_for_rate(sample)
        self._tracer = tracer = provider.get_tracer("agentbus", __version__, SCHEMA_URL)
        if isinstance(tracer, Tracer):  # OTEL_SDK_DISABLED gives a tracer that does nothing
            tracer.id_generator, tracer.sampler = _IDS, ALWAYS_ON

    def samples(self, trace_id: int) -> bool:
        """Decide whether to record a trace. The SDK's samplers decide alike on all nodes."""
        if self._bound is not None:
            return trace_id & TraceIdRatioBased.TRACE_ID_LIMIT < self._bound
        return self._sampler.should_sample(_NO_PARENT, trace_id, "process").decision.is_sampled()

    def start(
        self,
        name: str,
        kind: SpanKind,
        attributes: dict[str, Any],
        parent: SpanContext | None,
        trace_id: int,
        span_id: int = 0,
    ) -> Span:
        """Start a span. Without `span_id`, its id is random."""
        _IDS.trace_id, _IDS.span_id = trace_id, span_id
        above = _NO_PARENT if parent is None else trace.set_span_in_context(NonRecordingSpan(parent), _NO_PARENT)
        return self._tracer.start_span(name, above, kind, attributes)
