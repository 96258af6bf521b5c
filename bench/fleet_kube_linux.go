package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// These are benchfleet's workers, sets and services.
const (
	kubeSetsPerNamespace = 5

	kubeWorker = `{"metadata": {"name": "w%[1]d", "labels": {"kubernetes.io/hostname": "w%[1]d", "topology.kubernetes.io/zone": "zone%[2]d"}},
	"status": {"capacity": {"cpu": "%[3]dm", "memory": "%[4]dMi", "pods": "250"}, "conditions": [{"type": "Ready", "status": "True"}]}}`
	kubeLease = `{"metadata": {"name": "w%[1]d", "resourceVersion": %[2]q}, "spec": {"holderIdentity": "w%[1]d", "leaseDurationSeconds": 40, "renewTime": %[3]q}}`

	kubeService    = `{"metadata": {"name": "app%[1]d"}, "spec": {"selector": {"app": "app%[1]d"}, "ports": [{"port": 8080}]}}`
	kubeDeployment = `{"metadata": {"name": "app%[1]d"}, "spec": {"replicas": %[2]d, "selector": {"matchLabels": {"app": "app%[1]d"}}, "template": {
	"metadata": {"labels": {"app": "app%[1]d"}}, "spec": {"automountServiceAccountToken": false, "containers": [{"name": "main", "image": "web",
	"command": ["/bin/web", "-port", "8080"], "ports": [{"name": "http", "containerPort": 8080}], "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}]}}}}`
	kubeReadyStatus = `{"status": {"phase": "Running", "podIP": %[1]q, "podIPs": [{"ip": %[1]q}], "conditions": [{"type": "Ready", "status": "True"}]}}`
)

// fillKubernetes gives the real control plane the work of benchfleet's step "fill". Its nodes are pretended by this
// process, whose CPU does not count. In its favour, they share one watch, write each pod's status once and no events,
// and nobody is authorized; and the clock stops at the last ready pod, whatever the controllers have left to do. In
// ours, they speak JSON and not protobuf.
func fillKubernetes(ctx context.Context, size fleetSize) (_ fleetFigures, err error) {
	ctx, cancel := context.WithTimeout(ctx, 40*time.Minute)
	defer cancel()

	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	m, err := openPodMachine()
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, m.close()) }()

	k, err := prepareKubernetes(ctx, m)
	if err != nil {
		return nil, err
	}

	var ready atomic.Int64
	if err := k.startPretendedFleet(ctx, size, &ready, fail); err != nil {
		return nil, err
	}

	retry.Sleep(ctx, settleDelay)

	took, cpu, err := m.timeWork(func() error {
		go func() {
			if err := k.createSets(ctx, size); err != nil {
				fail(err)
			}
		}()

		for i := 0; ready.Load() < int64(size.Pods) && retry.Sleep(ctx, 20*time.Millisecond); i++ {
			if i%500 == 0 {
				log.Printf("Kubernetes: %d of %d pods are ready", ready.Load(), size.Pods)
			}
		}

		return context.Cause(ctx)
	})

	rss, _, _ := m.readMemory()
	log.Printf("Kubernetes: %d pods in %.1f s, with %.1f s of CPU; %.0f MB resident",
		ready.Load(), took/1000, cpu/1000, rss)
	return fleetFigures{
		"serversCPUMillisPerPod": cpu / float64(size.Pods),
		"podsPerSecond":          1000 * float64(size.Pods) / took,
	}, err
}

// startPretendedFleet starts the control plane with its namespaces and nodes. The nodes count their pods in ready.
func (k *kubernetes) startPretendedFleet(
	ctx context.Context, size fleetSize, ready *atomic.Int64, fail func(error),
) error {
	const unlimited = kubeClientFlags + kubeUnlimitedClient
	if err := k.startAPIServer(ctx, kubeWithoutLimits); err != nil {
		return err
	}
	if err := k.startAll("kube-scheduler"+unlimited, kubeControllers+unlimited); err != nil {
		return err
	}

	if err := k.createNamespaces(ctx, size); err != nil {
		return err
	}
	if err := k.createNodes(ctx, size, fail); err != nil {
		return err
	}

	go func() { fail(k.pretendToRunPods(ctx, ready, fail)) }()
	return nil
}

func forEachAtOnce(count int, f func(i int) error) error {
	var g errgroup.Group
	g.SetLimit(32)
	for i := range count {
		g.Go(func() error { return f(i) })
	}
	return g.Wait()
}

func (s fleetSize) countNamespaces() int { return (s.Pods/s.Replicas-1)/kubeSetsPerNamespace + 1 }

func (k *kubernetes) createNamespaces(ctx context.Context, size fleetSize) error {
	return forEachAtOnce(size.countNamespaces(), func(i int) error {
		_, err := k.fetch(ctx, "POST", "api/v1/namespaces", fmt.Sprintf(`{"metadata": {"name": "team%d"}}`, i))
		if err != nil {
			return err
		}
		return k.await(ctx, "kube-controller-manager", func() error {
			_, err := k.fetch(ctx, "GET", fmt.Sprintf("api/v1/namespaces/team%d/serviceaccounts/default", i), "")
			return err
		})
	})
}

func (k *kubernetes) createNodes(ctx context.Context, size fleetSize, fail func(error)) error {
	room := size.Pods/size.Workers*4/3 + 2
	err := forEachAtOnce(size.Workers, func(i int) error {
		go func() { fail(k.renewLease(ctx, i, size.Workers)) }()
		_, err := k.fetch(ctx, "POST", "api/v1/nodes", fmt.Sprintf(kubeWorker, i, i%3, 100*room, 128*room))
		return err
	})

	if err != nil {
		return err
	}

	return k.await(ctx, "kube-controller-manager", func() error {
		nodes, err := k.fetch(ctx, "GET", "api/v1/nodes", "")
		if strings.Contains(nodes, `"taints"`) {
			return errors.New("a node has taints")
		}
		return err
	})
}

// renewLease does so as often as a kubelet.
func (k *kubernetes) renewLease(ctx context.Context, node, nodes int) error {
	const period = 10 * time.Second
	var lease struct {
		Metadata struct{ ResourceVersion string }
	}
	for pause := period * time.Duration(node) / time.Duration(nodes); retry.Sleep(ctx, pause); pause = period {
		body := fmt.Sprintf(kubeLease, node, lease.Metadata.ResourceVersion,
			time.Now().UTC().Format("2006-01-02T15:04:05.000000Z"))

		answer, err := k.fetch(ctx,
			"PUT", fmt.Sprint("apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/w", node), body)
		if err != nil {
			return err
		}

		if err := json.Unmarshal([]byte(answer), &lease); err != nil {
			return err
		}
	}

	return ctx.Err()
}

func (k *kubernetes) createSets(ctx context.Context, size fleetSize) error {
	return forEachAtOnce(size.Pods/size.Replicas, func(i int) error {
		namespace := fmt.Sprint("namespaces/team", i/kubeSetsPerNamespace)
		_, err1 := k.fetch(ctx, "POST", "api/v1/"+namespace+"/services", fmt.Sprintf(kubeService, i))
		_, err2 := k.fetch(ctx, "POST", "apis/apps/v1/"+namespace+"/deployments",
			fmt.Sprintf(kubeDeployment, i, size.Replicas))
		return errors.Join(err1, err2)
	})
}

// pretendToRunPods makes each pod ready that has been placed.
func (k *kubernetes) pretendToRunPods(ctx context.Context, ready *atomic.Int64, fail func(error)) (err error) {
	slots, seen := make(chan struct{}, 64), map[string]bool{}
	run := func(path string) {
		if seen[path] {
			return
		}

		seen[path] = true
		addr := fmt.Sprintf("10.%d.%d.%d", 128+len(seen)>>16, byte(len(seen)>>8), byte(len(seen)))
		go func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			if _, err := k.fetch(ctx, "PATCH", path+"/status", fmt.Sprintf(kubeReadyStatus, addr)); err != nil {
				fail(err)
				return
			}
			ready.Add(1)
		}()
	}

	for err == nil { // kube-apiserver ends a watch that falls behind
		err = k.watchPlacedPods(ctx, run)
	}

	return err
}

// watchPlacedPods tells the path of each pod that has a node and is pending. It returns nil when the watch ends.
func (k *kubernetes) watchPlacedPods(ctx context.Context, found func(path string)) error {
	events, err := k.call(ctx, "GET",
		"api/v1/pods?watch=1&resourceVersion=0&fieldSelector=spec.nodeName!=,status.phase=Pending", "")
	if err != nil {
		return err
	}
	defer events.Close()

	var event struct {
		Type   string
		Object struct {
			Metadata struct{ Namespace, Name string }
		}
	}
	for decoder := json.NewDecoder(events); decoder.Decode(&event) == nil; {
		if pod := event.Object.Metadata; event.Type == "ADDED" {
			found("api/v1/namespaces/" + pod.Namespace + "/pods/" + pod.Name)
		}
	}

	return nil
}
