apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: rooms.game.example, labels: {app: game}}
spec:
  group: game.example
  scope: Namespaced
  names: {kind: Room, plural: rooms}
  versions:
    - name: v1
      served: true
      storage: true
      additionalPrinterColumns: [{name: Seats, type: integer, jsonPath: .spec.seats}]
      schema:
        openAPIV3Schema:
          type: object
          properties:
            spec: {type: object, properties: {seats: {type: integer, maximum: 8, description: How many can play.}}}
