# A shop, with one object of each kind that Apply takes.
apiVersion: v1
kind: Namespace
metadata:
  name: shop
  labels: {team: sales}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: web
  namespace: shop
  annotations: {owner: "Zoë <zoe@example.org>"}
spec:
  replicas: 2
  selector:
    matchLabels: {app: web}
  template:
    metadata:
      labels: {app: web}
    spec:
      securityContext: {runAsNonRoot: true}
      containers:
        - name: web
          image: shop/web:1
          command: [/bin/sh, -c]
          args:
            - |
              echo "héllo"
              exec web --listen $(ADDRESS):8080
          env:
            - name: ADDRESS
              valueFrom: {fieldRef: {fieldPath: status.podIP}}
          ports: [{name: http, containerPort: 8080}]
          readinessProbe: {tcpSocket: {port: http}}
          resources:
            requests: {cpu: 10m}
        - name: exporter
          image: shop/exporter:1
---
apiVersion: v1
kind: Service
metadata: {name: web, namespace: shop}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata: {name: web, namespace: shop}
spec:
  minAvailable: 1
  selector:
    matchLabels: {app: web}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: web, namespace: shop}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  minReplicas: 3
  maxReplicas: 6
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db, namespace: shop}
spec:
  serviceName: db
  replicas: 2
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      containers:
        - name: db
          image: shop/db:1
          ports: [{containerPort: 5432}]
          volumeMounts: [{name: data, mountPath: /var/lib/db}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 1Gi}
---
apiVersion: v1
kind: List
items:
  - apiVersion: apps/v1
    kind: DaemonSet
    metadata: {name: logs, namespace: shop}
    spec:
      selector:
        matchLabels: {app: logs}
      template:
        metadata:
          labels: {app: logs}
        spec:
          containers: [{name: logs, image: shop/logs:1}]
  - apiVersion: apps/v1
    kind: ReplicaSet
    metadata: {name: cache, namespace: shop}
    spec:
      selector:
        matchLabels: {app: cache}
      template:
        metadata:
          labels: {app: cache}
        spec:
          containers: [{name: cache, image: shop/cache:1}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: shop}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: shop/task:1}]
---
apiVersion: batch/v1
kind: CronJob
metadata: {name: report, namespace: shop}
spec:
  schedule: "* * * * *"
  jobTemplate:
    spec:
      template:
        spec:
          restartPolicy: OnFailure
          containers: [{name: report, image: shop/task:1}]
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: notes, namespace: shop}
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 100Mi}
---
apiVersion: v1
kind: Pod
metadata: {name: shell, namespace: shop}
spec:
  nodeName: n2
  volumes: [{name: notes, persistentVolumeClaim: {claimName: notes}}]
  containers: [{name: shell, image: shop/shell:1, tty: true}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSliceList
items:
  - metadata:
      name: bank-1
      namespace: shop
      labels: {kubernetes.io/service-name: bank}
    addressType: IPv4
    endpoints: [{addresses: [192.0.2.7]}]
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db, namespace: shop}
spec:
  podSelector:
    matchLabels: {app: db}
  ingress:
    - from: [{podSelector: {matchLabels: {app: web}}}]
---
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: no-guests}
spec:
  tier: Admin
  priority: 10
  subject: {namespaces: {matchLabels: {team: sales}}}
  ingress:
    - action: Deny
      from: [{namespaces: {matchLabels: {team: guests}}}]
