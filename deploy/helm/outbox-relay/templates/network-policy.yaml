{{- /* A NetworkPolicy. Takes what relay.metadata takes, the `components` of its pods, and their `ingress` rules. */}}
{{- define "relay.networkPolicy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "relay.metadata" . }}
spec:
  podSelector:
    matchLabels: {{- omit (include "relay.selector" . | fromYaml) "app.kubernetes.io/component" | toYaml | nindent 6 }}
    matchExpressions:
      - { key: app.kubernetes.io/component, operator: In, values: {{ toJson .components }} }
  policyTypes: [Ingress, Egress]
  {{- with .ingress }}
  ingress: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- with dig "egress" (list dict) .root.Values.networkPolicy }}
  egress: {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}

{{- if (.Values.networkPolicy).enabled }}
{{- range $db := include "relay.deployments" . | fromJsonArray }}
{{- $ports := dict $db.component "http" }}
{{- if and $db.dashboard.enabled (not $db.workersName) }}{{ $_ := set $ports "dashboard" (($db.dashboard.service).targetPort | default "http") }}{{ end }}
{{- range $component, $port := $ports }}
---
{{ include "relay.networkPolicy" (dict "root" $ "db" $db "component" $component "components" (list $component)
     "name" (ternary $db.fullname (print $db.fullname "-dashboard") (ne $component "dashboard"))
     "ingress" (dig "ingress" (list (dict "ports" (list (dict "port" $port "protocol" "TCP")))) $.Values.networkPolicy)) }}
{{- end }}
{{- end }}
{{- end }}
