# Every kind with every field. The tests add the Secrets "tls" and the ConfigMaps "ca", and the services.
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: ours, generation: 2}
spec: {controllerName: clusterparts.github.io/gateway, description: all fields}
---
apiVersion: v1
kind: Namespace
metadata: {name: other, labels: {team: blue}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: gw, namespace: default, creationTimestamp: "2020-01-01T00:00:00Z"}
spec:
  gatewayClassName: ours
  defaultScope: All
  addresses: [{type: IPAddress, value: 127.0.0.1}, {value: "::1"}]
  infrastructure: {labels: {a: b}, annotations: {example.com/a: b}}
  allowedListeners: {namespaces: {from: Selector, selector: {matchLabels: {team: blue}}}}
  tls:
    backend: {clientCertificateRef: {name: tls}}
    frontend:
      default: {validation: {caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}
      perPort:
      - {port: 8443, tls: {validation: {mode: AllowInsecureFallback, caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]}}}
  listeners:
  - {name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}, kinds: [{kind: HTTPRoute}, {kind: GRPCRoute}]}}
  - {name: https, port: 443, protocol: HTTPS, hostname: "*.example.com", tls: {certificateRefs: [{name: tls}], options: {a: b}}}
  - {name: lax, port: 8443, protocol: HTTPS, tls: {mode: Terminate, certificateRefs: [{group: "", kind: Secret, name: tls}]}}
  - {name: passthrough, port: 443, protocol: TLS, hostname: "*.example.org", tls: {mode: Passthrough}}
  - {name: terminate, port: 443, protocol: TLS, hostname: db.example.org, tls: {certificateRefs: [{name: tls}]}}
  - {name: tcp, port: 53, protocol: TCP}
  - {name: udp, port: 53, protocol: UDP}
---
apiVersion: gateway.networking.k8s.io/v1beta1
kind: Gateway
metadata: {name: second}
spec: {gatewayClassName: ours, listeners: [{name: http, port: 8080, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: set, namespace: other}
spec:
  parentRef: {name: gw, namespace: default}
  listeners:
  - {name: https, port: 443, protocol: HTTPS, hostname: blue.example.com, tls: {certificateRefs: [{name: tls, namespace: default}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: grant}
spec:
  from: [{group: gateway.networking.k8s.io, kind: ListenerSet, namespace: other}]
  to: [{group: "", kind: Secret, name: tls}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: policy}
spec:
  targetRefs: [{group: "", kind: Service, name: secure, sectionName: http}]
  options: {a: b}
  validation:
    hostname: secure.example.com
    caCertificateRefs: [{group: "", kind: ConfigMap, name: ca}]
    subjectAltNames: [{type: Hostname, hostname: secure.example.com}, {type: URI, uri: "spiffe://example.com/secure"}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec:
  parentRefs: [{name: gw, sectionName: http, port: 80}, {group: gateway.networking.k8s.io, kind: Gateway, namespace: default, name: second}]
  hostnames: [www.example.com, "*.shop.example.com"]
  rules:
  - name: all
    matches:
    - path: {type: PathPrefix, value: /a}
      method: GET
      headers: [{name: version, value: "2"}, {type: RegularExpression, name: agent, value: "a.*"}]
      queryParams: [{name: q, value: x}, {type: RegularExpression, name: r, value: "y+"}]
    filters:
    - {type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: a, value: b}], add: [{name: c, value: d}], remove: [e]}}
    - {type: ResponseHeaderModifier, responseHeaderModifier: {set: [{name: f, value: g}]}}
    - {type: URLRewrite, urlRewrite: {hostname: inner.example.com, path: {type: ReplacePrefixMatch, replacePrefixMatch: ""}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}, percent: 25}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}, fraction: {numerator: 1, denominator: 8}}}
    - {type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}, percent: 0}}
    - type: CORS
      cors: {allowOrigins: ["https://*.example.com"], allowMethods: [PUT], allowHeaders: [h], exposeHeaders: [i], allowCredentials: true, maxAge: 60}
    timeouts: {request: 5m, backendRequest: 1m30s}
    retry: {attempts: 3, codes: [503], backoff: 100ms}
    sessionPersistence: {sessionName: cart, type: Cookie, absoluteTimeout: 1h, cookieConfig: {lifetimeType: Permanent}}
    backendRefs:
    - name: a
      port: 80
      weight: 3
      filters:
      - {type: RequestHeaderModifier, requestHeaderModifier: {remove: [j]}}
      - {type: ResponseHeaderModifier, responseHeaderModifier: {remove: [k]}}
      - {type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: /full}}}
    - {name: b, port: 80, weight: 0}
  - matches: [{path: {type: Exact, value: /old}}, {path: {type: RegularExpression, value: "/older/.*"}}]
    filters:
    - type: RequestRedirect
      requestRedirect: {scheme: https, hostname: new.example.com, port: 8443, statusCode: 308, path: {type: ReplaceFullPath, replaceFullPath: /new}}
  - backendRefs: [{group: "", kind: Service, namespace: default, name: secure, port: 80}]
  - matches: [{path: {value: /private}}]
    filters:
    - {type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: a, port: 80}, http: {path: /check}}}
    - {type: ExtensionRef, extensionRef: {group: example.com, kind: Filter, name: f}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: rpc}
spec:
  useDefaultGateways: All
  hostnames: [rpc.example.com]
  rules:
  - matches:
    - {method: {service: shop.Cart, method: Add}, headers: [{name: v, value: "1"}]}
    - method: {type: RegularExpression, service: "^shop\\..*$"}
    filters: [{type: RequestMirror, requestMirror: {backendRef: {name: b, port: 80}}}]
    sessionPersistence: {type: Header}
    backendRefs: [{name: a, port: 80}]
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: db}
spec: {parentRefs: [{name: gw}], hostnames: ["*.example.org"], rules: [{name: only, backendRefs: [{name: secure, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1alpha2
kind: TCPRoute
metadata: {name: dns}
spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: a, port: 80}]}, {backendRefs: [{name: b, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: dns}
spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: a, port: 53, weight: 2}]}]}
---
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: ours, annotations: {ingressclass.kubernetes.io/is-default-class: "true"}}
spec: {controller: clusterparts.github.io/gateway, parameters: {apiGroup: example.com, kind: Settings, name: s, scope: Namespace, namespace: default}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: legacy, annotations: {nginx.ingress.kubernetes.io/auth-type: basic, example.com/owner: blue}}
spec:
  ingressClassName: ours
  defaultBackend: {resource: {apiGroup: example.com, kind: Bucket, name: pages}}
  tls: [{hosts: [www.example.com], secretName: tls}]
  rules:
  - host: "*.example.com"
    http:
      paths:
      - {path: /a, pathType: Prefix, backend: {service: {name: a, port: {number: 80}}}}
      - {path: /b(.*), pathType: ImplementationSpecific, backend: {service: {name: b, port: {name: http}}}}
