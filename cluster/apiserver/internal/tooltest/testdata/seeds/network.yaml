apiVersion: v1
kind: Service
metadata: {name: balanced}
spec:
  type: LoadBalancer
  selector: {app: web}
  ports:
    - {name: http, port: 800, targetPort: http, nodePort: 30080, protocol: TCP, appProtocol: example.com/h2}
    - {name: dns, port: 53, targetPort: 5353, protocol: UDP}
  externalIPs: [192.0.2.7]
  externalTrafficPolicy: Local
  internalTrafficPolicy: Local
  healthCheckNodePort: 30181
  allocateLoadBalancerNodePorts: true
  loadBalancerClass: example.com/balancer
  loadBalancerSourceRanges: [192.0.2.0/24]
  sessionAffinity: ClientIP
  sessionAffinityConfig: {clientIP: {timeoutSeconds: 1000}}
  ipFamilies: [IPv4]
  ipFamilyPolicy: SingleStack
  trafficDistribution: PreferClose
status:
  loadBalancer:
    ingress: [{ip: 192.0.2.8, ipMode: Proxy, ports: [{port: 800, protocol: TCP}]}, {hostname: lb.example.com}]
---
apiVersion: v1
kind: Service
metadata: {name: headless}
spec: {clusterIP: None, clusterIPs: [None], selector: {app: db}, publishNotReadyAddresses: true, ports: [{port: 5432}]}
---
apiVersion: v1
kind: Service
metadata: {name: alias}
spec: {type: ExternalName, externalName: db.example.com}
---
apiVersion: v1
kind: Service
metadata: {name: on-nodes}
spec: {type: NodePort, ipFamilyPolicy: PreferDualStack, ports: [{port: 80, nodePort: 30082}]}
---
apiVersion: v1
kind: Endpoints
metadata: {name: outside}
subsets:
  - addresses: [{ip: 192.0.2.1, hostname: one, nodeName: n1, targetRef: {kind: Pod, name: one}}]
    ports: [{name: http, port: 8000, protocol: TCP, appProtocol: http}, {name: dns, port: 53}]
  - notReadyAddresses: [{ip: 192.0.2.2}]
    ports: [{port: 80}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: outside, labels: {kubernetes.io/service-name: outside}}
addressType: IPv4
ports: [{name: http, port: 8000, protocol: TCP, appProtocol: http}, {port: 53}]
endpoints:
  - addresses: [192.0.2.1]
    conditions: {ready: true}
    hostname: one
    nodeName: n1
    zone: east
    hints: {forZones: [{name: east}], forNodes: [{name: n1}]}
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: names, labels: {kubernetes.io/service-name: outside}}
addressType: FQDN
endpoints: [{addresses: [db.example.com]}]
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: edge
  defaultBackend: {service: {name: web, port: {name: http}}}
  tls: [{hosts: [shop.example.com], secretName: shop}]
  rules:
    - host: shop.example.com
      http: {paths: [{path: /cart, pathType: Prefix, backend: {service: {name: cart, port: {number: 8000}}}}]}
status:
  loadBalancer: {ingress: [{ip: 192.0.2.8}, {hostname: lb.example.com}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: files}
spec:
  rules:
    - host: "*.example.com"
      http:
        paths:
          - {path: /a, pathType: ImplementationSpecific, backend: {resource: {apiGroup: example.com, kind: Bucket, name: a}}}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: edge}
spec:
  controller: example.com/edge
  parameters: {apiGroup: example.com, kind: Settings, name: edge, scope: Namespace, namespace: edge}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{port: sql, protocol: TCP}]
      from:
        - podSelector: {matchExpressions: [{key: app, operator: In, values: [web]}]}
          namespaceSelector: {matchLabels: {team: shop}}
  egress:
    - ports: [{port: 1000, endPort: 2000}]
      to: [{ipBlock: {cidr: 192.0.2.0/24, except: [192.0.2.0/28]}}]
---
apiVersion: networking.k8s.io/v1
kind: IPAddress
metadata: {name: 192.0.2.9}
spec: {parentRef: {group: example.com, resource: gateways, namespace: edge, name: one}}
---
apiVersion: networking.k8s.io/v1
kind: ServiceCIDR
metadata: {name: more}
spec: {cidrs: [198.51.100.0/24, "2001:db8::/112"]}
