{{- $account := include "relay.accountName" (dict "root" $ "account" .Values.serviceAccount "suffix" "") }}
{{- if .Values.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "relay.metadata" (dict "root" $ "component" "relay" "name" $account "annotations" .Values.serviceAccount.annotations) }}
{{- end }}

{{- range $db := include "relay.deployments" . | fromJsonArray }}
{{- $object := dict "root" $ "db" $db "component" $db.component "name" $db.fullname }}
{{- $selector := include "relay.selector" $object | fromYaml }}

{{- $container := include "relay.probes" (dict "root" $
      "live" (dict "path" "/livez" "port" "http")
      "ready" (dict "path" "/readyz" "port" "http")) | fromYaml }}
{{- $_ := set $container "args" (list "run"
      (printf "--http=%s:8080" $.Values.listenHost)
      (printf "--grace=%ds" (int $db.graceSeconds))) }}
{{- range $db.sinks }}{{ $_ := set $container "args" (append $container.args (print "--sink=" .)) }}{{ end }}
{{- with $db.command }}{{ $_ := set $container "command" . }}{{ end }}
{{- $_ := set $container "ports" (list (dict "name" "http" "containerPort" 8080)) }}
{{- $_ := set $container "resources" $db.resources }}

{{- /* After the grace period, jobs clean up. Then on_stop has as long, and the relay gives back what is left. */}}
{{- $stopSeconds := add (int $db.graceSeconds) (mul 2 (int (include "relay.cleanupSeconds" $db))) 5 }}
{{- $spec := dict "terminationGracePeriodSeconds" $stopSeconds }}
{{- /* A variable, not an option, so that a value in `env` takes precedence. */}}
{{- $env := merge (dict) $db.env (dict "OUTBOX_RELAY_STOP_TIMEOUT" (printf "%ds" $stopSeconds)) }}
{{- with $db.sinks }}{{ $_ := set $env "OUTBOX_RELAY_DOCTOR_SINKS" (join " " .) }}{{ end }}
{{- $spread := list }}
{{- range $.Values.topologySpreadConstraints }}
  {{- $spread = append $spread (mergeOverwrite (ternary dict (dict "labelSelector" (dict "matchLabels" $selector)) (hasKey . "labelSelector")) .) }}
{{- end }}
{{- with $spread }}{{ $_ := set $spec "topologySpreadConstraints" . }}{{ end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "relay.metadata" $object }}
data: {{- dict "relay.toml" $db.config | toYaml | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "relay.metadata" (merge (dict "annotations" $.Values.deploymentAnnotations) $object) }}
spec:
  {{- if hasKey $.Values "revisionHistoryLimit" }}
  revisionHistoryLimit: {{ int $.Values.revisionHistoryLimit }}
  {{- end }}
  {{- if eq $db.autoscaling.mode "none" }}
  replicas: {{ int $db.replicas }}
  {{- end }}
  minReadySeconds: {{ int $.Values.minReadySeconds }}
  {{- if eq $.Values.strategy.type "Recreate" }}
  strategy: { type: Recreate }
  {{- else }}
  strategy: {{- toYaml $.Values.strategy | nindent 4 }}
  {{- end }}
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
  template:
    {{- include "relay.pod" (dict "root" $ "db" $db "component" $db.component
          "container" $container "spec" $spec "annotations" (dict "checksum/config" (sha256sum $db.config))
          "configMap" $db.fullname "account" ($db.serviceAccountName | default $account)
          "roles" (dict "RELAY_DATABASE_URL" "relay" "RELAY_DATABASE_LISTEN_URL" "listen")
          "own" $db "env" $env "extraContainers" $db.extraContainers) | nindent 4 }}
---
apiVersion: v1
kind: Service
{{ include "relay.metadata" (merge (dict "annotations" ($.Values.service).annotations) $object) }}
spec:
  # Only for scrapers, which need every pod, and most of all one that is not ready.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- toYaml $selector | nindent 4 }}
  ports:
    - { name: http, port: 8080, targetPort: http }
{{- if $.Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "relay.metadata" $object }}
spec:
  maxUnavailable: {{ toJson $.Values.podDisruptionBudget.maxUnavailable }}
  # A broker's outage makes all relays unready. That must not block the drain of a node.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- toYaml $selector | nindent 6 }}
{{- end }}
{{- end }}
