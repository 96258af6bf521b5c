apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1.seeded.example.com}
spec:
  group: seeded.example.com
  version: v1
  groupPriorityMinimum: 1000
  versionPriority: 15
  insecureSkipTLSVerify: true
  service: {namespace: shop, name: missing, port: 8443}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: seeds.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {plural: seeds, singular: seed, kind: Seed, listKind: SeedList, shortNames: [sd], categories: [garden]}
  conversion:
    strategy: Webhook
    webhook: {conversionReviewVersions: [v1], clientConfig: {service: {namespace: shop, name: missing, path: /convert, port: 8443}}}
  versions:
    - name: v1
      served: true
      storage: true
      deprecated: true
      deprecationWarning: use plants
      additionalPrinterColumns: [{name: Size, type: integer, format: int32, priority: 1, jsonPath: .spec.size}]
      selectableFields: [{jsonPath: .spec.colour}]
      subresources:
        status: {}
        scale: {specReplicasPath: .spec.size, statusReplicasPath: .status.size, labelSelectorPath: .status.selector}
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec:
              type: object
              required: [size]
              x-kubernetes-validations: [{rule: self.size < 9, message: too large, reason: FieldValueForbidden, fieldPath: .size}]
              properties:
                colour: {type: string, enum: [red], default: red, pattern: "^[a-z]+$", maxLength: 9}
                size: {type: integer, minimum: 1}
                port: {x-kubernetes-int-or-string: true}
                tags: {type: object, additionalProperties: {type: string}, x-kubernetes-map-type: atomic}
                parts:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [name]
                  items: {type: object, required: [name], properties: {name: {type: string}}}
            status: {type: object, x-kubernetes-preserve-unknown-fields: true}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingWebhookConfiguration
metadata: {name: seeded}
webhooks:
  - name: check.example.com
    admissionReviewVersions: [v1]
    sideEffects: None
    failurePolicy: Ignore
    matchPolicy: Exact
    timeoutSeconds: 5
    clientConfig: {service: {namespace: shop, name: missing, path: /check, port: 8443}}
    namespaceSelector: {matchLabels: {team: shop}}
    matchConditions: [{name: always, expression: "true"}]
    rules: [{operations: [CREATE], apiGroups: [example.com], apiVersions: [v1], resources: [seeds/*], scope: Namespaced}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingWebhookConfiguration
metadata: {name: seeded}
webhooks:
  - name: change.example.com
    admissionReviewVersions: [v1, v1beta1]
    sideEffects: NoneOnDryRun
    reinvocationPolicy: IfNeeded
    clientConfig: {url: "https://127.0.0.1:9443/change"}
    rules: [{operations: ["*"], apiGroups: [example.com], apiVersions: ["*"], resources: ["*"]}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: seeded}
spec:
  failurePolicy: Fail
  paramKind: {apiVersion: v1, kind: ConfigMap}
  matchConstraints:
    resourceRules: [{operations: [CREATE], apiGroups: [example.com], apiVersions: [v1], resources: [seeds], resourceNames: [one]}]
  variables: [{name: size, expression: object.spec.size}]
  validations: [{expression: variables.size < 9, message: too large, reason: Invalid}]
  auditAnnotations: [{key: size, valueExpression: string(object.spec.size)}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: seeded}
spec:
  policyName: seeded
  validationActions: [Deny]
  paramRef: {name: settings, namespace: shop, parameterNotFoundAction: Deny}
