# Like kubebuilder's files, it has no spec.conversion.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: timers.web.example.com}
spec:
  group: web.example.com
  names: {kind: Timer, plural: timers}
  scope: Cluster
  versions:
  - name: v1
    served: true
    storage: true
    schema: {openAPIV3Schema: {type: object, properties: {seconds: {type: integer}}}}
  - name: v2
    served: true
    storage: false
    schema:
      openAPIV3Schema:
        type: object
        properties:
          minutes: {type: integer, x-kubernetes-validations: [{rule: self < 60, message: too long}]}
