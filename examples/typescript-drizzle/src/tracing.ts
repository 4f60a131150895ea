import { trace } from "@opentelemetry/api";
import { NodeTracerProvider } from "@opentelemetry/sdk-trace-node";

// Your application's own OpenTelemetry setup replaces this one, which exports no spans.
new NodeTracerProvider().register();

export const tracer = trace.getTracer("shop");
