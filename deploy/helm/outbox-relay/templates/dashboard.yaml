{{- range $db := include "relay.databases" . | fromJsonArray }}
{{- if $db.dashboard.enabled }}
{{- $dashboard := $db.dashboard }}
{{- $ingress := $dashboard.ingress }}
{{- $name := print $db.fullname "-dashboard" }}
{{- $object := dict "root" $ "db" $db "component" "dashboard" "name" $name }}
{{- $account := include "relay.accountName" (dict "root" $ "account" $dashboard.serviceAccount "suffix" (printf "-%s-dashboard" $db.name)) }}
{{- /* The page Tables needs the adoptions of the relays' configuration. */}}
{{- $config := printf "%s\n%s" $db.config $dashboard.config }}

{{- $hosts := concat (list "localhost" "127.0.0.1" "[::1]") $dashboard.hosts (ternary (list $ingress.host) list $ingress.enabled) }}
{{- $https := or $dashboard.https (and $ingress.enabled (not (empty $ingress.tlsSecret))) }}
{{- $path := ternary (default "/" $ingress.path) "/" $ingress.enabled }}
{{- $env := merge (dict
      "RELAY_DASHBOARD_ADDRESS" (printf "%s:8090" $.Values.listenHost)
      "RELAY_DASHBOARD_HOSTS" (toJson $hosts)
      "RELAY_DASHBOARD_HTTPS" (toJson $https)) $dashboard.env }}
{{- if ne $path "/" }}{{ $_ := set $env "RELAY_DASHBOARD_PATH_PREFIX" $path }}{{ end }}

{{- $get := dict "path" "/healthz" "port" "http" }}
{{- $container := include "relay.probes" (dict "root" $ "live" $get "ready" $get) | fromYaml }}
{{- $_ := set $container "args" (list "dashboard") }}
{{- $_ := set $container "ports" (list (dict "name" "http" "containerPort" 8090)) }}
{{- $_ := set $container "resources" $dashboard.resources }}
{{- if $dashboard.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
{{ include "relay.metadata" (dict "root" $ "db" $db "component" "dashboard" "name" $account
     "annotations" $dashboard.serviceAccount.annotations) }}
{{- end }}
---
apiVersion: v1
kind: ConfigMap
{{ include "relay.metadata" $object }}
data: {{- dict "relay.toml" $config | toYaml | nindent 2 }}
---
apiVersion: apps/v1
kind: Deployment
{{ include "relay.metadata" (merge (dict "annotations" $dashboard.deploymentAnnotations) $object) }}
spec:
  {{- if hasKey $.Values "revisionHistoryLimit" }}
  revisionHistoryLimit: {{ int $.Values.revisionHistoryLimit }}
  {{- end }}
  replicas: 1
  selector:
    matchLabels: {{- include "relay.selector" $object | nindent 6 }}
  template:
    {{- include "relay.pod" (dict "root" $ "db" $db "component" "dashboard"
          "container" $container "spec" (dict "terminationGracePeriodSeconds" 30)
          "annotations" (merge (dict "checksum/config" (sha256sum $config)) ($dashboard.podAnnotations | default dict))
          "configMap" $name "account" $account
          "roles" (dict "RELAY_DATABASE_URL" "viewer" "RELAY_DASHBOARD_OPERATOR_URL" "operator")
          "own" $dashboard "env" $env "extraContainers" $dashboard.extraContainers) | nindent 4 }}
---
apiVersion: v1
kind: Service
{{ include "relay.metadata" (merge (dict "annotations" ($dashboard.service).annotations) $object) }}
spec:
  type: {{ ($dashboard.service).type | default "ClusterIP" }}
  selector: {{- include "relay.selector" $object | nindent 4 }}
  ports:
    - { name: http, port: 8090, targetPort: {{ ($dashboard.service).targetPort | default "http" | toJson }} }
{{- if $ingress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
{{ include "relay.metadata" (dict "root" $ "db" $db "component" "dashboard" "name" $name "annotations" $ingress.annotations) }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - { hosts: [{{ quote $ingress.host }}], secretName: {{ quote . }} }
  {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: {{ quote $path }}
            pathType: Prefix
            backend:
              service: { name: {{ quote $name }}, port: { name: http } }
{{- end }}
{{- end }}
{{- end }}
