apiVersion: v1
kind: Secret
metadata: {namespace: shop, name: db}
stringData: {password: from the Secret}
---
# A pool.
apiVersion: apps/v1
kind: Deployment
metadata: {namespace: shop, name: rooms, annotations: {clusterparts.github.io/pool-buffer: "1"}}
spec:
  selector: {matchLabels: {app: rooms}}
  template:
    metadata: {labels: {app: rooms}}
    spec:
      nodeSelector: {kubernetes.io/hostname: w1}
      terminationGracePeriodSeconds: 1
      containers:
        - name: app
          image: registry.cluster.local/app:1
          readinessProbe: {httpGet: {path: /data/starts, port: 8080}, periodSeconds: 1, timeoutSeconds: 60}
          volumeMounts: [{name: data, mountPath: /data}]
      volumes: [{name: data, emptyDir: {}}]
---
# Its claim is made on the server, and moves to the worker.
apiVersion: apps/v1
kind: StatefulSet
metadata: {namespace: shop, name: db}
spec:
  serviceName: db
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: app
          image: registry.cluster.local/app:1
          volumeMounts: [{name: data, mountPath: /data}, {name: secret, mountPath: /secret}]
      volumes: [{name: secret, secret: {secretName: db}}]
  volumeClaimTemplates:
    - metadata: {name: data}
      spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
