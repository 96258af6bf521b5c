---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: sites}
webhooks:
- name: mutate.web.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig:
    service: {name: webhook-service, namespace: system, path: /mutate-web-example-com-v1-site}
  rules:
  - {apiGroups: [web.example.com], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [sites]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: sites}
webhooks:
- name: validate.web.example.com
  admissionReviewVersions: [v1]
  sideEffects: None
  clientConfig:
    service: {name: webhook-service, namespace: system, path: /validate-web-example-com-v1-site}
  rules:
  - {apiGroups: [web.example.com], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [sites]}
