{{- define "basalt.labels" -}}
app.kubernetes.io/name: basalt
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{- define "basalt.scheme" -}}
{{ if .Values.tlsSecret }}https{{ else }}http{{ end }}
{{- end }}

{{/* A JSON list of the pools, each with its StatefulSet's name, its host names, and its argument of the server. */}}
{{- define "basalt.pools" -}}
{{- $pools := list }}
{{- $listed := .Values.pools | default (list dict) }}
{{- $domain := printf "%s-nodes.%s.svc.%s" .Release.Name .Release.Namespace .Values.clusterDomain }}
{{- range $listed }}
  {{- $pool := mergeOverwrite (deepCopy (pick $.Values "nodes" "drivesPerNode" "storage")) (. | default dict) }}
  {{- with omit $pool "name" "nodes" "drivesPerNode" "storage" }}
    {{- fail (printf "a pool has the unknown fields %v; use name, nodes, drivesPerNode and storage" (keys .)) }}
  {{- end }}
  {{- $set := list $.Release.Name $pool.name | compact | join "-" }}
  {{- range $pools }}
    {{- if eq .statefulSet $set }}{{ fail "all pools but one need a name, and no two the same" }}{{ end }}
  {{- end }}
  {{- $nodes := int $pool.nodes }}
  {{- $drives := int $pool.drivesPerNode }}
  {{- if and (gt (len $listed) 1) (lt (mul $nodes $drives) 2) }}
    {{- fail "each of several pools needs at least two drives" }}
  {{- end }}
  {{- $argument := printf "/drives/%s" (ternary (printf "{0...%d}" (sub $drives 1)) "0" (gt $drives 1)) }}
  {{- if or (gt $nodes 1) (gt (len $listed) 1) }}
    {{- $numbers := ternary (printf "{0...%d}" (sub $nodes 1)) "0" (gt $nodes 1) }}
    {{- $argument = printf "%s://%s-%s.%s:9000%s" (include "basalt.scheme" $) $set $numbers $domain $argument }}
  {{- end }}
  {{- $_ := merge $pool (dict "statefulSet" $set "firstHost" (printf "%s-0.%s" $set $domain) "argument" $argument) }}
  {{- $pools = append $pools $pool }}
{{- end }}
{{- toJson $pools }}
{{- end }}

{{/* The labels of one pool's pods. It takes the root context and the pool. */}}
{{- define "basalt.poolLabels" -}}
{{ include "basalt.labels" (first .) }}
{{- with (last .).name }}
app.kubernetes.io/component: pool-{{ . }}
{{- end }}
{{- end }}

{{- define "basalt.rootCredentials" -}}
{{- $secret := required "existingSecret must name a Secret with rootUser and rootPassword" .Values.existingSecret -}}
- name: BASALT_ROOT_USER
  valueFrom:
    secretKeyRef: {name: {{ quote $secret }}, key: rootUser}
- name: BASALT_ROOT_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ quote $secret }}, key: rootPassword}
{{- end }}

{{- define "basalt.podSecurity" -}}
runAsNonRoot: true
runAsUser: 65532
runAsGroup: 65532
fsGroup: 65532
fsGroupChangePolicy: OnRootMismatch
seccompProfile: {{ toJson .Values.seccompProfile }}
{{- end }}

{{- define "basalt.containerSecurity" -}}
{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: {drop: [ALL]}}
{{- end }}
