package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/runtime"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	// kubeClaimablePod has no owner, so no controller replaces it or has to release it.
	kubeClaimablePod = `{"metadata": {"name": "app-%d", "labels": {"app": "app"}}, "spec": {"nodeName": "w%d", "automountServiceAccountToken": false,
	"containers": [{"name": "main", "image": "web", "command": ["/bin/web", "-port", "8080"], "ports": [{"name": "http", "containerPort": 8080}],
	"resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}]}}`
	kubeClaimablePods = "api/v1/namespaces/team0/pods"
	kubeClaimLabel    = "claim"

	kubeProtobufMagic = "k8s\x00"
)

// measureKubeClaims claims each pod by one update that names the pod's version. In the peer's favour, the callers share
// a list that needs no watch, no two try the same pod, and the pretended nodes hear nothing of a claim.
func measureKubeClaims(ctx context.Context) (rate float64, err error) {
	cluster := admittedCluster{name: "takes", fleetSize: takenFleet}
	err = cluster.runOnNewMachine(ctx, "Kubernetes", func(ctx context.Context, r *admittedRun) error {
		if err := r.startPretendedFleet(ctx, r.fleetSize, &r.ready, r.fail); err != nil {
			return err
		}

		err := forEachAtOnce(r.Pods, func(i int) error {
			_, err := r.fetch(ctx, "POST", kubeClaimablePods, fmt.Sprintf(kubeClaimablePod, i, i%r.Workers))
			return err
		})
		if err != nil {
			return err
		}

		if err := r.awaitReadyPods(ctx); err != nil {
			return err
		}

		compact := *r.kubernetes
		compact.accept, compact.contentType = runtime.ContentTypeProtobuf, runtime.ContentTypeProtobuf
		rate, err = compact.claimPods(ctx, r.Pods)
		return err
	})

	return rate, err
}

// claimPods needs a client that speaks protobuf.
func (k *kubernetes) claimPods(ctx context.Context, count int) (float64, error) {
	pods, err := k.listClaimablePods(ctx, "fieldSelector=status.phase=Running", count)
	if err != nil {
		return 0, err
	}

	retry.Sleep(ctx, settleDelay)
	rate, _, err := timeTakes(ctx, count, func(ctx context.Context, i int) (string, error) {
		return pods[i].Name, k.claimPod(ctx, &pods[i], strconv.Itoa(i))
	})
	if err != nil {
		return 0, err
	}

	if k.claimPod(ctx, &pods[0], "late") == nil {
		return 0, fmt.Errorf("pod %s was claimed twice", pods[0].Name)
	}

	_, err = k.listClaimablePods(ctx, "labelSelector="+kubeClaimLabel, count)
	return rate, err
}

func (k *kubernetes) claimPod(ctx context.Context, pod *corev1.Pod, claim string) error {
	pod.Labels[kubeClaimLabel] = claim
	pod.ManagedFields = nil // the server keeps them
	raw, err := pod.Marshal()
	if err != nil {
		return err
	}

	envelope := runtime.Unknown{TypeMeta: runtime.TypeMeta{APIVersion: "v1", Kind: "Pod"}, Raw: raw}
	body, err := envelope.Marshal()
	if err != nil {
		return err
	}

	_, err = k.fetch(ctx, "PUT", kubeClaimablePods+"/"+pod.Name, kubeProtobufMagic+string(body))
	return err
}

// listClaimablePods fails unless the query selects the wanted number of pods.
func (k *kubernetes) listClaimablePods(ctx context.Context, query string, want int) ([]corev1.Pod, error) {
	answer, err := k.fetch(ctx, "GET", kubeClaimablePods+"?"+query, "")
	if err != nil {
		return nil, err
	}

	var envelope runtime.Unknown
	if err := envelope.Unmarshal([]byte(strings.TrimPrefix(answer, kubeProtobufMagic))); err != nil {
		return nil, fmt.Errorf("decoding the envelope of the pods: %w", err)
	}

	var list corev1.PodList
	if err := list.Unmarshal(envelope.Raw); err != nil {
		return nil, fmt.Errorf("decoding the pods: %w", err)
	}
	if len(list.Items) != want {
		return nil, fmt.Errorf("%s selects %d pods; want %d", query, len(list.Items), want)
	}

	return list.Items, nil
}
