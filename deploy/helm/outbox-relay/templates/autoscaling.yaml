{{- range $db := include "relay.deployments" . | fromJsonArray }}
{{- $object := dict "root" $ "db" $db "component" $db.component "name" $db.fullname }}
{{- $scaling := $db.autoscaling }}
{{- $target := int $scaling.targetBacklog | toString }}
{{- if eq $scaling.mode "keda" }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
{{ include "relay.metadata" $object }}
spec:
  scaleTargetRef: { name: {{ quote $db.fullname }} }
  minReplicaCount: {{ int $scaling.minReplicas }}
  maxReplicaCount: {{ int $scaling.maxReplicas }}
  {{- with $scaling.behavior }}
  advanced:
    horizontalPodAutoscalerConfig:
      behavior: {{- toYaml . | nindent 8 }}
  {{- end }}
  triggers:
    - type: prometheus
      metricType: AverageValue
      {{- /* KEDA would take a missing metric for an empty backlog, and scale down. */}}
      {{- $metadata := dict "serverAddress" $scaling.keda.serverAddress "query" (include "relay.backlogQuery" $db)
            "threshold" $target "ignoreNullValues" "false" }}
      metadata: {{- mergeOverwrite $metadata $scaling.keda.metadata | toYaml | nindent 8 }}
      {{- with $scaling.keda.authenticationRef }}
      authenticationRef: { name: {{ quote . }} }
      {{- end }}
{{- else if eq $scaling.mode "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
{{ include "relay.metadata" $object }}
spec:
  scaleTargetRef: { apiVersion: apps/v1, kind: Deployment, name: {{ quote $db.fullname }} }
  minReplicas: {{ int $scaling.minReplicas }}
  maxReplicas: {{ int $scaling.maxReplicas }}
  {{- with $scaling.behavior }}
  behavior: {{- toYaml . | nindent 4 }}
  {{- end }}
  metrics:
    - type: External
      external:
        metric:
          name: relay_scaling_backlog_messages
          selector:
            matchLabels: { deployment: {{ quote $db.fullname }} }
        target: { type: AverageValue, averageValue: {{ quote $target }} }
{{- end }}
{{- end }}
