apiVersion: v1
kind: ConfigMap
metadata:
  name: settings
  labels: {app: web}
  annotations: {example.com/note: text}
  finalizers: [example.com/keep]
  ownerReferences: [{apiVersion: example.com/v1, kind: Site, name: web, uid: one, controller: true}]
data: {a.conf: text}
binaryData: {b.bin: AAEC}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: fixed, finalizers: [kubernetes]}
immutable: true
data: {a: text}
binaryData: {b: AAEC}
---
apiVersion: v1
kind: Secret
metadata: {name: fixed}
immutable: true
type: Opaque
data: {a: dGV4dA==}
---
apiVersion: v1
kind: Secret
metadata: {name: tls}
type: kubernetes.io/tls
stringData: {tls.crt: a, tls.key: b}
---
apiVersion: v1
kind: Secret
metadata: {name: registry}
type: kubernetes.io/dockerconfigjson
stringData: {.dockerconfigjson: '{"auths": {}}'}
---
apiVersion: v1
kind: Secret
metadata: {name: login}
type: kubernetes.io/basic-auth
stringData: {username: ann}
---
apiVersion: v1
kind: Secret
metadata: {name: ssh}
type: kubernetes.io/ssh-auth
stringData: {ssh-privatekey: text}
---
apiVersion: v1
kind: Secret
metadata: {name: token, annotations: {kubernetes.io/service-account.name: default}}
type: kubernetes.io/service-account-token
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: builder}
automountServiceAccountToken: false
secrets: [{name: token, kind: Secret}]
imagePullSecrets: [{name: registry}]
---
apiVersion: v1
kind: Namespace
metadata: {name: seeded, labels: {pod-security.kubernetes.io/enforce: baseline}}
spec: {finalizers: [kubernetes, example.com/keep]}
status: {phase: Active}
---
apiVersion: v1
kind: Node
metadata: {name: seeded}
spec:
  podCIDR: 10.200.0.0/24
  podCIDRs: [10.200.0.0/24]
  providerID: example://one
  unschedulable: true
  taints: [{key: example.com/gpu, value: large, effect: NoSchedule}]
status:
  capacity: {cpu: "4", pods: "110"}
  allocatable: {cpu: "3"}
  addresses: [{type: InternalIP, address: 192.0.2.1}]
  conditions: [{type: Ready, status: "True"}]
---
apiVersion: v1
kind: Event
metadata: {name: old}
involvedObject: {apiVersion: v1, kind: Pod, name: web}
reason: Started
message: it runs
type: Normal
count: 2
source: {component: agent}
---
apiVersion: v1
kind: Event
metadata: {name: timed}
involvedObject: {kind: Pod, name: web}
eventTime: "2020-01-01T00:00:00.000000Z"
reportingComponent: example.com/agent
reportingInstance: one
action: Start
reason: Started
---
apiVersion: events.k8s.io/v1
kind: Event
metadata: {name: new}
regarding: {kind: Pod, name: web}
related: {kind: Node, name: n1}
eventTime: "2020-01-01T00:00:00.000000Z"
series: {count: 2, lastObservedTime: "2020-01-01T00:01:00.000000Z"}
reportingController: example.com/agent
reportingInstance: one
action: Start
reason: Started
note: it runs
type: Normal
---
apiVersion: v1
kind: LimitRange
metadata: {name: bounds}
spec:
  limits:
    - {type: Container, min: {cpu: 100m}, defaultRequest: {cpu: 200m}, default: {cpu: 400m}, max: {cpu: "2"}, maxLimitRequestRatio: {cpu: "4"}}
    - {type: PersistentVolumeClaim, max: {storage: 1Gi}}
---
apiVersion: v1
kind: ResourceQuota
metadata: {name: scoped}
spec:
  hard: {pods: "10", requests.cpu: "4"}
  scopes: [NotTerminating]
  scopeSelector: {matchExpressions: [{scopeName: PriorityClass, operator: In, values: [high]}]}
status: {hard: {pods: "10"}, used: {pods: "1"}}
---
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata: {name: seeded}
value: 20000000
preemptionPolicy: Never
globalDefault: false
---
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: seeded}
handler: sandbox
overhead: {podFixed: {cpu: 100m}}
scheduling: {nodeSelector: {sandbox: some}, tolerations: [{key: sandbox, operator: Equal, value: some, effect: NoSchedule}]}
---
apiVersion: coordination.k8s.io/v1
kind: Lease
metadata: {name: leader}
spec: {holderIdentity: one, leaseDurationSeconds: 15, leaseTransitions: 1}
