{{- /*
Refuses a manifest that would shrink the StatefulSet before the scaling job has. That job and
`kubectl scale` use the `scale` subresource, which the policy does not match.
*/ -}}
{{- $mode := .Values.scaleGuard | default "auto" }}
{{- $isWanted := or (eq $mode "always") (and (eq $mode "auto") (include "bellwether.isOffline" .)) }}
{{- if and $isWanted (not .Values.standalone) }}
{{- $name := include "bellwether.name" . }}
{{- $policy := printf "%s.%s.scale-guard" $name .Release.Namespace }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: { name: {{ $policy }} }
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: { kubernetes.io/metadata.name: {{ quote .Release.Namespace }} }
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets]
        resourceNames: [{{ quote $name }}]
  validations:
    # A dry run passes, because Argo CD and `kubectl diff` make one before the job runs.
    - expression: request.dryRun || object.spec.replicas >= oldObject.spec.replicas
      message: >-
        brokers must be retired before their pods stop. The chart's scaling job does that, and then
        shrinks the StatefulSet. Apply again when it is complete:
        kubectl --namespace {{ .Release.Namespace }} get jobs --selector bellwether/scales={{ $name }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: { name: {{ $policy }} }
spec:
  policyName: {{ $policy }}
  validationActions: [Deny]
{{- end }}
