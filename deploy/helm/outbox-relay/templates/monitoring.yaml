{{- $rule := .Values.prometheusRule }}
{{- $alerts := .Files.Get "files/alerts.yml" | fromYaml }}
{{- if and $rule.enabled $rule.commonAlerts }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "relay.metadata" (dict "root" $ "component" "relay" "name" (include "relay.fullname" .) "labels" $rule.labels) }}
spec: {{- toYaml $alerts | nindent 2 }}
{{- end }}

{{- $noFigures := dict }}
{{- range $alerts.groups }}{{ range .rules }}{{ if eq .alert "RelayNoFigures" }}{{ $noFigures = . }}{{ end }}{{ end }}{{ end }}

{{- range $db := include "relay.deployments" . | fromJsonArray }}
{{- $object := dict "root" $ "db" $db "component" $db.component "name" $db.fullname }}
{{- if $.Values.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
{{ include "relay.metadata" (set $object "labels" $.Values.serviceMonitor.labels) }}
spec:
  selector:
    matchLabels: {{- include "relay.selector" $object | nindent 6 }}
  endpoints:
    - port: http
      path: /metrics
      interval: {{ $.Values.serviceMonitor.interval }}
      relabelings:
        # Alerts and panels tell databases apart by job, so it must differ between namespaces too.
        - { action: replace, targetLabel: job, replacement: {{ quote $db.job }} }
        - { action: replace, targetLabel: database, replacement: {{ quote $db.name }} }
{{- end }}
{{- if and $rule.enabled (or (not $db.workersName) (eq $db.autoscaling.mode "hpa")) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "relay.metadata" (set $object "labels" $rule.labels) }}
spec:
  groups:
    - name: {{ quote $db.fullname }}
      rules:
        {{- if not $db.workersName }}
        # The common rule is silent as long as the relays of any database report.
        - {{ merge (dict "expr" (printf "absent(relay_figures_timestamp_seconds{job=%q})" $db.job)) $noFigures | toYaml | indent 10 | trim }}
        {{- end }}
        {{- if eq $db.autoscaling.mode "hpa" }}
        - record: relay_scaling_backlog_messages
          expr: |- {{- include "relay.backlogQuery" $db | nindent 12 }}
          labels:
            namespace: {{ quote $.Release.Namespace }}
            deployment: {{ quote $db.fullname }}
        {{- end }}
{{- end }}
{{- end }}
