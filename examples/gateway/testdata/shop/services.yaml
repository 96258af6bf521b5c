# Two servers on this machine. A Service has no selector here, so its EndpointSlices say where it runs.
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: web
  namespace: shop
  labels: {kubernetes.io/service-name: web}
addressType: IPv4
ports: [{name: http, port: 9001}]
endpoints:
- addresses: [127.0.0.1]
---
apiVersion: v1
kind: Service
metadata: {name: web-next, namespace: shop}
spec:
  ports: [{name: http, port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata:
  name: web-next
  namespace: shop
  labels: {kubernetes.io/service-name: web-next}
addressType: IPv4
ports: [{name: http, port: 9002}]
endpoints:
- addresses: [127.0.0.1]
