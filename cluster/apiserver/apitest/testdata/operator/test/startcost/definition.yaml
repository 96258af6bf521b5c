apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: siteLETTERs.web.example.com}
spec:
  group: web.example.com
  names: {kind: SiteLETTER, plural: siteLETTERs}
  scope: Namespaced
  versions:
  - name: v1
    served: true
    storage: true
    subresources: {status: {}}
    schema:
      openAPIV3Schema:
        type: object
        properties:
          apiVersion: {type: string}
          kind: {type: string}
          metadata: {type: object}
          spec:
            type: object
            required: [image]
            properties:
              image: {type: string, minLength: 1}
              replicas: {type: integer, format: int32, minimum: 0, default: 1}
              labels: {type: object, additionalProperties: {type: string}}
              host:
                type: string
                maxLength: 253
                x-kubernetes-validations: [{rule: self == oldSelf, message: cannot change}]
          status:
            type: object
            properties:
              conditions:
                type: array
                x-kubernetes-list-type: map
                x-kubernetes-list-map-keys: [type]
                items:
                  type: object
                  required: [type, status]
                  properties:
                    type: {type: string, maxLength: 316}
                    status: {type: string, enum: ["True", "False", Unknown]}
                    reason: {type: string, pattern: "^[A-Za-z]+$"}
                    message: {type: string}
                    lastTransitionTime: {type: string, format: date-time}
