package main

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"

	"github.com/clusterparts/clusterparts/internal/imagefile"
)

var (
	// databases are the pods with a claim. The other pods are free to move, and so could run twice.
	databases = []string{"db-0", "db-1"}
	allPods   = []string{"db-0", "db-1", "solo-0", "solo-1", "solo-2"}
)

func claimOf(database string) string { return "data-" + database }

const statefulSet = `
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: %[1]s}
spec:
  replicas: %[2]d
  podManagementPolicy: Parallel
  selector: {matchLabels: {app: %[1]s}}
  volumeClaimTemplates: [%[3]s]
  template:
    metadata: {labels: {app: %[1]s}}
    spec:
      volumes: [{name: witness, hostPath: {path: %[5]q}}]
      containers:
      - name: main
        image: registry.cluster.local/soak:1
        volumeMounts: [{name: witness, mountPath: ` + podWitness + `}, %[4]s]
        env:
        - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}`

const (
	claimTemplate = `{metadata: {name: data}, spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 64Mi}}}}`
	claimMount    = `{name: data, mountPath: ` + podData + `}`
)

const serviceOfPod = `
apiVersion: v1
kind: Service
metadata: {name: %[1]s}
spec: {selector: {statefulset.kubernetes.io/pod-name: %[1]s}, ports: [{port: 8080}]}`

const ingressOfPod = `
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: %[1]s}
spec:
  rules:
  - host: %[1]s.example.com
    http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: %[1]s, port: {number: 8080}}}}]}`

func (s *soak) deployWorkload(ctx context.Context) error {
	if err := s.pushPodImage(ctx); err != nil {
		return err
	}

	const setsPath = "/apis/apps/v1/namespaces/default/statefulsets"
	manifests := [][2]string{
		{setsPath, fmt.Sprintf(statefulSet, "db", len(databases), claimTemplate, claimMount, s.witness)},
		{setsPath, fmt.Sprintf(statefulSet, "solo", len(allPods)-len(databases), "", "", s.witness)},
	}
	for _, pod := range databases {
		manifests = append(manifests,
			[2]string{corePath + "services", fmt.Sprintf(serviceOfPod, pod)},
			[2]string{"/apis/networking.k8s.io/v1/namespaces/default/ingresses", fmt.Sprintf(ingressOfPod, pod)})
	}

	for _, manifest := range manifests {
		if err := s.create(ctx, manifest[0], manifest[1]); err != nil {
			return err
		}
	}

	return nil
}

// create returns when the object exists.
func (s *soak) create(ctx context.Context, path, manifest string) error {
	return s.awaitOnAnyServer(ctx, "a new object in "+path, func(server *machine) error {
		_, err := s.client.callAPI(ctx, server.Addr, http.MethodPost, path, manifest)
		return ignoreStatus(http.StatusConflict, err)
	})
}

func (s *soak) pushPodImage(ctx context.Context) error {
	return s.awaitOnAnyServer(ctx, "the push of the pods' image", func(server *machine) error {
		ctx, cancel := context.WithTimeout(ctx, s.patience/2)
		defer cancel()

		_, err := server.Run(ctx, bytes.NewReader(s.image), "exec orchestrator image push - soak:1")
		return err
	})
}

// buildPodImage returns an archive with this program.
func buildPodImage() ([]byte, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}

	files := imagefile.Layer{}
	if err := files.AddProgram(podProgram[1:], self); err != nil {
		return nil, err
	}

	archive, err := imagefile.Image{Entrypoint: []string{podProgram}, Layers: []imagefile.Layer{files}}.Archive()
	if err != nil {
		return nil, err
	}

	return archive.Bytes(), nil
}
