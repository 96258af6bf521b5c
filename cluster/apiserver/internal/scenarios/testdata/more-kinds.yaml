# An object of each kind that internal/tooltest/testdata/seeds lacks, and some that leave much to the server.
apiVersion: v1
kind: Service
metadata: {name: more}
spec: {type: NodePort, ports: [{port: 80}]}
---
apiVersion: v1
kind: Pod
metadata: {name: more}
spec: {containers: [{name: a, image: a, resources: {limits: {cpu: 10m, memory: 0.5Mi}}}]}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: more}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1024Mi}}}
---
apiVersion: autoscaling/v1
kind: HorizontalPodAutoscaler
metadata: {name: more}
spec: {scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: a}, maxReplicas: 3}
---
apiVersion: shop.example/v1
kind: Gizmo
metadata: {name: more}
spec: {size: 2}
---
apiVersion: shop.example/v2
kind: Gizmo
metadata: {name: more}
spec: {}
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicy
metadata: {name: more}
spec:
  reinvocationPolicy: Never
  matchConstraints: {resourceRules: [{operations: [CREATE], apiGroups: [a.example], apiVersions: [v1], resources: [a]}]}
  mutations: [{patchType: JSONPatch, jsonPatch: {expression: "[]"}}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: MutatingAdmissionPolicyBinding
metadata: {name: more}
spec: {policyName: missing}
---
apiVersion: resource.k8s.io/v1
kind: DeviceTaintRule
metadata: {name: more}
spec: {taint: {key: a, effect: NoSchedule}}
---
apiVersion: storagemigration.k8s.io/v1
kind: StorageVersionMigration
metadata: {name: more}
spec: {resource: {group: apps, resource: deployments}}
---
apiVersion: certificates.k8s.io/v1
kind: CertificateSigningRequest
metadata: {name: more}
spec:
  signerName: example.com/a
  usages: [client auth]
  request: LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0KTUlHTE1EOENBUUF3RERFS01BZ0dBMVVFQXd3QllUQXFNQVVHQXl0bGNBTWhBRXMzTUl3MnhEeVM1VGc5aVBJUgpZaDhLNm9GYW9pcWpnR0FIMlJZOHFYVCtvQUF3QlFZREsyVndBMEVBVFBDdHp6bDRRMWNyQTNYUG93ak9lczBFCkFLcXNPN3VVT0tqM3FsVHFIQ1ZtRlJ5UWkxa0hIVXNMTGRSd20zUjQvVTNZZld2UkxxTFNKcEdYa3F5c0F3PT0KLS0tLS1FTkQgQ0VSVElGSUNBVEUgUkVRVUVTVC0tLS0tCg==
---
apiVersion: certificates.k8s.io/v1
kind: ClusterTrustBundle
metadata: {name: more}
spec:
  trustBundle: |
    -----BEGIN CERTIFICATE-----
    MIIBLDCB36ADAgECAhR8staRcA8zWyAuWsxbHd1uKdof8TAFBgMrZXAwDDEKMAgG
    A1UEAwwBYTAeFw0yNzAxMDEyMzAwNDJaFw0yNzAxMzEyMzAwNDJaMAwxCjAIBgNV
    BAMMAWEwKjAFBgMrZXADIQBLNzCMNsQ8kuU4PYjyEWIfCuqBWqIqo4BgB9kWPKl0
    /qNTMFEwHQYDVR0OBBYEFGZRyL29lcIP5uHumB6Nj3rYCDftMB8GA1UdIwQYMBaA
    FGZRyL29lcIP5uHumB6Nj3rYCDftMA8GA1UdEwEB/wQFMAMBAf8wBQYDK2VwA0EA
    d9uxELICL4HgJzM/ZezVtSNNeVWSmEgCtptFf7w8FrHh4WXW7BNpHg9JCIqpPVPP
    L6W+kJPQntsoJAAZAXDvBA==
    -----END CERTIFICATE-----
---
apiVersion: certificates.k8s.io/v1
kind: PodCertificateRequest
metadata: {name: more}
spec:
  signerName: example.com/a
  podName: a
  podUID: a
  serviceAccountName: a
  serviceAccountUID: a
  nodeName: a
  nodeUID: a
  stubPKCS10Request: MH8wMwIBADAAMCowBQYDK2VwAyEASzcwjDbEPJLlOD2I8hFiHwrqgVqiKqOAYAfZFjypdP6gADAFBgMrZXADQQCrTIkeC2Qm/3wKNwVRSjrghHk3QYRSc/e+1EYoHwOW0nns35wLMhZkaGTnio2bIAf/ip+ZURDRCsO29+n7d9EM
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: more}
spec: {controllerName: example.com/a}
---
apiVersion: gateway.networking.k8s.io/v1
kind: Gateway
metadata: {name: more}
spec: {gatewayClassName: a, listeners: [{name: a, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: more}
spec: {parentRefs: [{name: a}], rules: [{backendRefs: [{name: a, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GRPCRoute
metadata: {name: more}
spec: {parentRefs: [{name: a}], rules: [{backendRefs: [{name: a, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: TLSRoute
metadata: {name: more}
spec: {parentRefs: [{name: a}], hostnames: [a.example], rules: [{backendRefs: [{name: a, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ReferenceGrant
metadata: {name: more}
spec: {from: [{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: a}], to: [{group: "", kind: Service}]}
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: more}
spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}

---
apiVersion: gateway.networking.k8s.io/v1
kind: TCPRoute
metadata: {name: more}
spec: {parentRefs: [{name: a}], rules: [{backendRefs: [{name: a, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: UDPRoute
metadata: {name: more}
spec: {parentRefs: [{name: a}], rules: [{backendRefs: [{name: a, port: 80}]}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: ListenerSet
metadata: {name: more}
spec: {parentRef: {name: a}, listeners: [{name: a, port: 80, protocol: HTTP}]}
---
apiVersion: gateway.networking.k8s.io/v1
kind: BackendTLSPolicy
metadata: {name: more}
spec: {targetRefs: [{group: "", kind: Service, name: a}], validation: {hostname: a.example, wellKnownCACertificates: System}}
