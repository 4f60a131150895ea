{{- /*
Helm creates ordinary objects after its hooks, which would wait for their Secrets for ever. So whatever may hold or make a
Secret or a ConfigMap is a hook itself, and one that stays. Under Argo CD, the sync waves give that order.

Helm cannot update a hook, but only delete it and create it again. So an upgrade leaves out those that have not changed.
*/}}
{{- $hooks := .Values.hooks }}
{{- $areHooksFirst := and (or $hooks.check $hooks.migrate $hooks.apply) (ne (toString .Values.gitops) "argocd") }}
{{- $early := dict "helm.sh/hook" "pre-install,pre-upgrade,pre-rollback" "helm.sh/hook-weight" "-1"
      "helm.sh/hook-delete-policy" "before-hook-creation" }}
{{- range $index, $entry := .Values.extraObjects }}
{{- $rendered := tpl (ternary $entry (toYaml $entry) (kindIs "string" $entry)) $ }}
{{- range $document := regexSplit "(?m)^---\\s*$" $rendered -1 }}
{{- with $object := fromYaml $document }}
{{- if not (and .kind .metadata) }}
  {{- fail (printf "extraObjects[%d] is no object with a kind and metadata. %s" $index (.Error | default "")) }}
{{- end }}
{{- $isEarly := and $areHooksFirst (regexMatch "Secret|^ConfigMap$" .kind) }}
{{- $annotations := merge (dict) (ternary $early dict $isEarly) ($.Values.commonAnnotations | default dict) }}
{{- with $annotations }}{{ $_ := merge $object.metadata (dict "annotations" .) }}{{ end }}
{{- with $.Values.commonLabels }}{{ $_ := merge $object.metadata (dict "labels" (deepCopy .)) }}{{ end }}
{{- if and $isEarly (eq (dig "metadata" "annotations" "helm.sh/hook" "" $object) (get $early "helm.sh/hook")) }}
  {{- $checksum := toYaml $object | sha256sum }}
  {{- $_ := set .metadata.annotations "checksum/object" $checksum }}
  {{- if $.Release.IsUpgrade }}
    {{- $live := lookup .apiVersion .kind (.metadata.namespace | default $.Release.Namespace) .metadata.name }}
    {{- if eq (dig "metadata" "annotations" "checksum/object" "" $live) $checksum }}
      {{- $_ := set .metadata.annotations "helm.sh/hook" "pre-rollback" }}
    {{- end }}
  {{- end }}
{{- end }}
---
{{ toYaml $object }}
{{- end }}
{{- end }}
{{- end }}
