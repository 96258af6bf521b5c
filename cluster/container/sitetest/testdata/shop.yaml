# The test adds the Secret shop-tls.
apiVersion: v1
kind: Secret
metadata: {name: db}
stringData: {password: open-sesame}
---
apiVersion: v1
kind: Service
metadata: {name: db}
spec:
  clusterIP: None
  selector: {app: db}
  ports: [{name: postgres, port: 5432}]
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: db}
spec:
  serviceName: db
  replicas: 1
  selector: {matchLabels: {app: db}}
  template:
    metadata: {labels: {app: db}}
    spec:
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: postgres
          image: registry.cluster.local/postgres:1
          args: [-c, listen_addresses=*, -c, jit=off]
          env:
            - {name: PGDATA, value: /var/lib/postgresql/data/pgdata}
            - {name: POSTGRES_PASSWORD_FILE, value: /etc/db/password}
          ports: [{name: postgres, containerPort: 5432}]
          readinessProbe:
            exec: {command: [pg_isready, -h, 127.0.0.1]}
            periodSeconds: 1
            timeoutSeconds: 10
          resources:
            limits: {memory: 512Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/postgresql/data}
            - {name: sockets, mountPath: /var/run/postgresql}
            - {name: password, mountPath: /etc/db, readOnly: true}
      volumes:
        - {name: sockets, emptyDir: {medium: Memory}}
        - {name: password, secret: {secretName: db, defaultMode: 288}}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources: {requests: {storage: 1Gi}}
---
apiVersion: v1
kind: Service
metadata: {name: redis}
spec:
  selector: {app: redis}
  ports: [{port: 6379}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: redis}
spec:
  selector: {matchLabels: {app: redis}}
  template:
    metadata: {labels: {app: redis}}
    spec:
      containers:
        - name: redis
          image: registry.cluster.local/redis:1
          args: [--protected-mode, "no", --save, ""]
          ports: [{containerPort: 6379}]
          readinessProbe:
            tcpSocket: {port: 6379}
            periodSeconds: 1
            timeoutSeconds: 10
          livenessProbe:
            exec: {command: [redis-cli, ping]}
            periodSeconds: 5
            timeoutSeconds: 10
---
apiVersion: v1
kind: ConfigMap
metadata: {name: nginx}
data:
  nginx.conf: |
    user nobody nogroup;
    error_log /dev/stderr;
    pid /tmp/nginx.pid;
    events {}
    http {
      access_log /dev/stdout;
      server {
        listen 80;
        root /srv/pages;
        add_header Pod $hostname;
      }
    }
---
apiVersion: v1
kind: ConfigMap
metadata: {name: pages}
data: {index.html: Welcome}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec:
  selector: {app: web}
  ports: [{name: http, port: 80}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  replicas: 2
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      containers:
        - name: nginx
          image: registry.cluster.local/nginx:1
          ports: [{name: http, containerPort: 80}]
          readinessProbe:
            httpGet: {path: /, port: http}
            periodSeconds: 1
            timeoutSeconds: 10
          volumeMounts:
            - {name: config, mountPath: /etc/nginx/nginx.conf, subPath: nginx.conf}
            - {name: pages, mountPath: /srv/pages}
      volumes:
        - {name: config, configMap: {name: nginx}}
        - {name: pages, configMap: {name: pages}}
---
apiVersion: v1
kind: Service
metadata: {name: api}
spec:
  selector: {app: api}
  ports: [{name: http, port: 80, targetPort: http}]
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: api}
spec:
  replicas: 3
  selector: {matchLabels: {app: api}}
  template:
    metadata: {labels: {app: api}}
    spec:
      securityContext: {runAsNonRoot: true}
      initContainers:
        - name: migrate
          image: registry.cluster.local/shop:1
          args: [migrate]
          env:
            - &password {name: PGPASSWORD, valueFrom: {secretKeyRef: {name: db, key: password}}}
          volumeMounts: [{name: notes, mountPath: /notes}]
        - name: counter
          image: registry.cluster.local/shop:1
          args: [counter]
          restartPolicy: Always
          startupProbe:
            httpGet: {path: /healthz, port: 9000}
            periodSeconds: 1
            failureThreshold: 60
      containers:
        - name: api
          image: registry.cluster.local/shop:1
          env:
            - *password
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          ports: [{name: http, containerPort: 8080}]
          readinessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 1
            timeoutSeconds: 10
          volumeMounts: [{name: notes, mountPath: /notes, readOnly: true}]
      volumes:
        - {name: notes, emptyDir: {}}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec:
  ingressClassName: nginx
  tls: [{hosts: [shop.example.com], secretName: shop-tls}]
  rules:
    - host: shop.example.com
      http:
        paths:
          - {path: /, pathType: Prefix, backend: {service: {name: web, port: {name: http}}}}
          - {path: /api, pathType: Prefix, backend: {service: {name: api, port: {name: http}}}}
---
# One address for all gateways.
apiVersion: v1
kind: Service
metadata: {name: gateways}
spec:
  type: LoadBalancer
  ports: [{name: https, port: 443}]
