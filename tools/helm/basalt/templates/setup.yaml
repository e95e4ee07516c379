{{- /*
Creates the buckets, policies and users. The minimal image has no shell, so each command is a container. Every command can be
repeated, and none deletes anything.
*/}}
{{- if or .Values.buckets .Values.policies .Values.users }}
{{- $name := printf "%s-setup" .Release.Name }}
{{- $url := printf "%s://%s:9000" (include "basalt.scheme" .) (include "basalt.pools" . | fromJsonArray | first).firstHost }}
{{- $steps := list
  (dict "args" (list "alias" "set" "--api=s3v4" "--" "store" $url "$(BASALT_ROOT_USER)" "$(BASALT_ROOT_PASSWORD)") "isRoot" true)
  (dict "args" (list "ready" "store" "--timeout=1h")) }}
{{- $files := dict }}

{{- range .Values.buckets }}
  {{- if .purge }}{{ fail "purge would delete a bucket's objects at every upgrade; remove it, and run `basalt rb --force` once" }}{{ end }}
  {{- $bucket := printf "store/%v" (required "each bucket needs a name" .name) }}
  {{- $flags := list (ternary "--with-lock" "" (not (not .objectlocking))) (ternary "--with-versioning" "" (not (not .versioning))) }}
  {{- $steps = append $steps (dict "args" (concat (list "mb" "--ignore-existing") (compact $flags) (list $bucket))) }}
  {{- with .policy }}
    {{- if not (has . (list "none" "download" "upload" "public")) }}{{ fail "a bucket's policy is none, download, upload or public" }}{{ end }}
    {{- $steps = append $steps (dict "args" (list "anonymous" "set" . $bucket)) }}
  {{- end }}
{{- end }}

{{- range $number, $policy := .Values.policies }}
  {{- $statements := list }}
  {{- range required "each policy needs statements" .statements }}
    {{- /* A field that was ignored, such as a mistyped condition, would widen the policy. */}}
    {{- with omit . "effect" "actions" "resources" "conditions" }}
      {{- fail (printf "a statement has the unknown fields %v; use effect, actions, resources and conditions" (keys .)) }}
    {{- end }}
    {{- $statement := dict "Effect" (.effect | default "Allow") "Action" (required "each statement needs actions" .actions) }}
    {{- with .resources }}{{ $_ := set $statement "Resource" . }}{{ end }}
    {{- range .conditions }}
      {{- range $operator, $keys := . }}
        {{- if kindIs "string" $keys }}{{ $keys = mustFromJson (printf "{%s}" $keys) }}{{ end }}
        {{- $_ := merge $statement (dict "Condition" (dict $operator $keys)) }}
      {{- end }}
    {{- end }}
    {{- $statements = append $statements $statement }}
  {{- end }}
  {{- $file := printf "policy-%d.json" $number }}
  {{- $_ := set $files $file (toJson (dict "Version" "2012-10-17" "Statement" $statements)) }}
  {{- $policyName := required "each policy needs a name" .name | toString }}
  {{- $steps = append $steps (dict "args" (list "admin" "policy" "create" "store" $policyName (printf "/setup/%s" $file))) }}
{{- end }}

{{- range $number, $user := .Values.users }}
  {{- $accessKey := required "each user needs an accessKey" .accessKey | toString }}
  {{- $secret := dict "name" .existingSecret "key" (.existingSecretKey | default "secretKey") }}
  {{- if not .existingSecret }}
    {{- $secret = dict "name" $name "key" (printf "user-%d" $number) }}
    {{- $_ := set $files $secret.key (required "each user needs a secretKey or an existingSecret" .secretKey | toString) }}
  {{- end }}
  {{- $steps = append $steps (dict "args" (list "admin" "user" "add" "--" "store" $accessKey "$(SECRET_KEY)") "secret" $secret) }}
  {{- with .policy }}
    {{- $steps = append $steps (dict "args" (concat (list "admin" "policy" "attach" "store") (splitList "," .) (list "--user" $accessKey))) }}
  {{- end }}
{{- end }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
stringData: {{ toJson $files }}
---
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}
  labels: {{- include "basalt.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 3
  template:
    metadata:
      # With the nodes' labels, the services would send requests to this pod.
      labels: {app.kubernetes.io/name: basalt-setup, app.kubernetes.io/instance: {{ .Release.Name }}}
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext: {{- include "basalt.podSecurity" . | nindent 8 }}
      initContainers:
        {{- range $number, $step := $steps }}
        {{- if eq $number (sub (len $steps) 1) }}
      containers:
        {{- end }}
        - name: step-{{ add1 $number }}
          image: {{ quote $.Values.image }}
          command: [/usr/bin/basalt]
          args: {{ toJson .args }}
          env:
            - {name: MC_CONFIG_DIR, value: /config}
            {{- if .isRoot }}
            {{- include "basalt.rootCredentials" $ | nindent 12 }}
            {{- end }}
            {{- with .secret }}
            - {name: SECRET_KEY, valueFrom: {secretKeyRef: {{ toJson . }}}}
            {{- end }}
          resources: {requests: {cpu: 100m, memory: 256Mi}, limits: {memory: 256Mi}}
          securityContext: {{ include "basalt.containerSecurity" $ }}
          volumeMounts:
            - {name: config, mountPath: /config}
            - {name: setup, mountPath: /setup, readOnly: true}
            {{- if $.Values.tlsSecret }}
            - {name: certs, mountPath: /config/certs, readOnly: true}
            {{- end }}
        {{- end }}
      volumes:
        - {name: config, emptyDir: {medium: Memory}}
        - {name: setup, secret: {secretName: {{ $name }}}}
        {{- with .Values.tlsSecret }}
        - name: certs
          projected:
            sources:
              - secret: {name: {{ quote . }}, items: [{key: tls.crt, path: CAs/tls.crt}]}
              - secret: {name: {{ quote . }}, optional: true, items: [{key: ca.crt, path: CAs/ca.crt}]}
        {{- end }}
{{- end }}
