{{/*
The warnings about settings that several databases have in common, although each database applies them on its own.
Older versions of Helm 3 cannot parse TOML, so `pattern` finds a setting in the text. `variable` matches the names of the
environment variables that override it. `context` finds further settings whose `${VARIABLE}` makes it differ.
*/}}
{{- define "relay.sharedSettingChecks" -}}
- setting: consume
  pattern: '(?m)^\s*\[.*\.consume\].*(\n[ \t]*\w.*)*|(\bconsume\s*[.=].*\s*)+'
  variable: '^RELAY_SINKS__.*__(CONSUME|TOPIC|STREAM|QUEUE)'
  context: '(?m)^\s*(topic|stream|queue)\s*=.*'
  risk: If they read the same topic, stream or queue, jobs run in the relays of any of them, and ordered jobs lose their order.
  section: consumers
- setting: message_id
  pattern: '\bmessage_id\s*=\s*(\{.*|["''][^{].*)'
  variable: '^RELAY_ADOPT__.*__MESSAGE_ID'
  risk: Unless its values are unique across databases, as UUIDs are, messages can be dropped as duplicates.
  section: message-ids
- setting: schedule
  pattern: '(?m)^\s*\[?\s*schedules\s*[.=\]].*'
  risk: It runs once in each database.
  section: schedules-and-rate-limits
- setting: rate limit
  pattern: '\brate\s*[.=\]].*'
  variable: '^RELAY_SINKS__.*__RATE'
  risk: Each database gets the full rate, so the destination receives their sum.
  section: schedules-and-rate-limits
- setting: large_payloads
  pattern: '(?m)^\s*\[.*\.large_payloads\].*(\n[ \t]*\w.*)*|(\blarge_payloads\s*[.=].*\s*)+'
  variable: '^RELAY_SINKS__.*__LARGE_PAYLOADS'
  risk: Give each its own prefix, or relay erase can delete the payloads of another database.
  section: what-applies-per-database
{{- end }}

{{- define "relay.sharedSettingWarnings" -}}
{{- $databases := include "relay.databases" . | fromJsonArray }}
{{- range $check := include "relay.sharedSettingChecks" . | fromYamlArray }}
  {{- $firstWith := dict }}
  {{- $sharing := list }}
  {{- range $db := $databases }}
    {{- $config := regexReplaceAll `(?m)(^|[ \t])#.*` $db.config "" }}
    {{- $overrides := dict }}
    {{- range $name, $value := $db.env }}
      {{- $config = replace (printf "${%s}" $name) (toJson $value) $config }}
      {{- if and $check.variable (regexMatch (toString $check.variable) $name) }}{{ $_ := set $overrides $name $value }}{{ end }}
    {{- end }}
    {{- /* Only a destination that a variable fills in tells two consumers apart: other sinks may have any topics. */}}
    {{- range $line := regexFindAll ($check.context | default `\b\B`) $db.config -1 }}
      {{- range $name, $value := $db.env }}
        {{- if contains (printf "${%s}" $name) $line }}{{ $_ := set $overrides $name $value }}{{ end }}
      {{- end }}
    {{- end }}
    {{- range regexFindAll $check.pattern $config -1 }}
      {{- $setting := print (nospace .) (toJson $overrides) }}
      {{- $first := get $firstWith $setting | default $db.name }}
      {{- $_ := set $firstWith $setting $first }}
      {{- if ne $first $db.name }}{{ $sharing = concat $sharing (list $first $db.name) }}{{ end }}
    {{- end }}
  {{- end }}
  {{- if $sharing }}

WARNING: the databases {{ uniq $sharing | join ", " }} have the same {{ $check.setting }} setting.
  {{ $check.risk }}
  See: relay docs operations/scaling.md#{{ $check.section }}
  {{- end }}
{{- end }}
{{- end }}
