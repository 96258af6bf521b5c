apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: public, namespace: shop}
spec:
  gatewayClassName: clusterparts
  listeners:
  - {name: http, protocol: HTTP, port: 8080}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web, namespace: shop}
spec:
  parentRefs: [{name: public}]
  hostnames: [localhost, shop.example.com]
  rules:
  - name: pages
    backendRefs: [{name: web, port: 80}]
  - name: canary
    matches:
    - headers: [{name: X-Canary, value: "yes"}]
    backendRefs: [{name: web-next, port: 80}]
  - name: moved
    matches:
    - path: {type: PathPrefix, value: /old}
    filters:
    - type: RequestRedirect
      requestRedirect:
        statusCode: 301
        path: {type: ReplacePrefixMatch, replacePrefixMatch: /}
