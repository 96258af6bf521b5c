package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync/atomic"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	maxPodsAhead = 2000            // that have been asked for and are not ready yet
	maxStall     = 3 * time.Minute // without one more ready pod
)

// admittedRun is one contender's run of an admittedCluster. Both contenders get the same requests.
type admittedRun struct {
	*admittedCluster
	*kubernetes
	contender string
	ready     atomic.Int64 // pods, as the pretended nodes count them
	fail      func(error)  // ends the run

	recount time.Duration // for so long, the contender's quotas may count too few pods
}

// runOnNewMachine gives work a box. The pretended nodes and the client are outside, so their CPU does not count.
func (c *admittedCluster) runOnNewMachine(
	ctx context.Context, contender string, work func(context.Context, *admittedRun) error,
) (err error) {
	ctx, fail := context.WithCancelCause(ctx)
	m, err := openPodMachine()
	if err != nil {
		fail(nil)
		return err
	}

	defer func() {
		fail(nil)
		err = errors.Join(err, m.close(), os.RemoveAll(m.dir)) // a store of gigabytes must not wait for the exit
	}()

	k, err := prepareKubernetes(ctx, m)
	if err != nil {
		return err
	}

	k.api.DisableCompression = true
	err = work(ctx, &admittedRun{admittedCluster: c, kubernetes: k, contender: contender, fail: fail})
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}

	return err
}

// runKubeAdmittedFleet has the advantages and disadvantages of fillKubernetes.
func runKubeAdmittedFleet(ctx context.Context, c *admittedCluster) (got fleetFigures, err error) {
	err = c.runOnNewMachine(ctx, "Kubernetes", func(ctx context.Context, r *admittedRun) error {
		r.recount = 5 * time.Minute // the default of --resource-quota-sync-period

		if err := r.startPretendedFleet(ctx, c.fleetSize, &r.ready, r.fail); err != nil {
			return err
		}
		if err := r.guardNamespaces(ctx); err != nil {
			return err
		}

		got, err = r.fill(ctx)
		if err != nil {
			return err
		}

		if err := r.checkQuotas(ctx); err != nil {
			return err
		}
		return r.checkLimitsAndPolicy(ctx)
	})

	return got, err
}

func (r *admittedRun) report(format string, args ...any) {
	log.Printf("%s, %s: %s", r.name, r.contender, fmt.Sprintf(format, args...))
}

func namespaceOfSet(set int) string { return fmt.Sprint("team", set/kubeSetsPerNamespace) }

func deploymentsPath(namespace string) string {
	return "apis/apps/v1/namespaces/" + namespace + "/deployments"
}

func podsPath(namespace string) string { return "api/v1/namespaces/" + namespace + "/pods" }

// forEachNamespace also passes the number of pods that the namespace has when the cluster is full.
func (r *admittedRun) forEachNamespace(f func(namespace string, pods int) error) error {
	return forEachAtOnce(r.countNamespaces(), func(i int) error {
		first := i * kubeSetsPerNamespace
		return f(namespaceOfSet(first), r.Replicas*min(r.Pods/r.Replicas-first, kubeSetsPerNamespace))
	})
}

// guardNamespaces returns once each namespace's quota has been counted, and its policy refuses a pod.
func (r *admittedRun) guardNamespaces(ctx context.Context) error {
	err := r.forEachNamespace(func(namespace string, _ int) error {
		for _, m := range namespaceManifests(namespace) {
			if _, err := r.fetch(ctx, "POST", m.path, m.body); err != nil {
				return err
			}
		}
		return nil
	})
	if err != nil {
		return err
	}

	return r.forEachNamespace(func(namespace string, _ int) error {
		if err := r.awaitQuotaUsage(ctx, namespace, 0); err != nil {
			return err
		}
		return r.awaitPolicy(ctx, namespace)
	})
}

func (r *admittedRun) awaitPolicy(ctx context.Context, namespace string) error {
	const pod = `{"metadata": {"name": "untrusted"}, "spec": {"containers": [{"name": "main", "image": "untrusted"}]}}`
	return r.await(ctx, "the policy of "+namespace, func() error {
		_, err := r.fetch(ctx, "POST", podsPath(namespace)+"?dryRun=All", pod)
		switch {
		case err == nil:
			return errors.New("a pod with an untrusted image is admitted")
		case strings.Contains(err.Error(), policyMessage):
			return nil
		default:
			return err
		}
	})
}

// awaitQuotaUsage waits until a quota counts that many pods, each with the CPU that the LimitRange has completed.
func (r *admittedRun) awaitQuotaUsage(ctx context.Context, namespace string, pods int) error {
	return r.awaitWithin(ctx, 2*time.Minute+r.recount, "the quota of "+namespace, func() error {
		text, err := r.fetch(ctx, "GET", "api/v1/namespaces/"+namespace+"/resourcequotas/team", "")
		if err != nil {
			return err
		}

		var quota corev1.ResourceQuota
		if err := json.Unmarshal([]byte(text), &quota); err != nil {
			return err
		}

		used, isCounted := quota.Status.Used[corev1.ResourcePods]
		cpu := quota.Status.Used[corev1.ResourceRequestsCPU]
		if !isCounted || used.Value() != int64(pods) || cpu.MilliValue() != int64(pods)*admittedPodMilliCPU {
			return fmt.Errorf("it counts %v pods and %v CPUs; want %d pods of %dm",
				&used, &cpu, pods, admittedPodMilliCPU)
		}

		return nil
	})
}

// fill creates the Deployments and their Services, and stops the clock at the last ready pod.
func (r *admittedRun) fill(ctx context.Context) (fleetFigures, error) {
	retry.Sleep(ctx, settleDelay)
	took, cpu, err := r.timeWork(func() error {
		go func() {
			if err := r.createApps(ctx); err != nil {
				r.fail(err)
			}
		}()
		return r.awaitReadyPods(ctx)
	})
	if err != nil {
		return nil, err
	}

	pods := float64(r.Pods)
	r.report("%d pods in %.1f s, with %.2f ms of CPU for each", r.Pods, took/1000, cpu/pods)
	return fleetFigures{"podsPerSecond": 1000 * pods / took, "serversCPUMillisPerPod": cpu / pods}, nil
}

func (r *admittedRun) createApps(ctx context.Context) error {
	return forEachAtOnce(r.Pods/r.Replicas, func(set int) error {
		for int64(set*r.Replicas) > r.ready.Load()+maxPodsAhead {
			if !retry.Sleep(ctx, 20*time.Millisecond) {
				return ctx.Err()
			}
		}

		app, namespace := r.newApp(fmt.Sprint("app", set), "fill", r.Replicas), namespaceOfSet(set)
		if _, err := r.fetch(ctx, "POST", "api/v1/namespaces/"+namespace+"/services", app.service()); err != nil {
			return err
		}

		_, err := r.fetch(ctx, "POST", deploymentsPath(namespace), app.deployment())
		return err
	})
}

func (r *admittedRun) newApp(name, purpose string, replicas int) chartApp {
	return chartApp{name: name, replicas: replicas, purpose: purpose, registry: trustedRegistry, bytes: r.templateBytes}
}

// awaitReadyPods waits until the cluster has exactly its number of ready pods.
func (r *admittedRun) awaitReadyPods(ctx context.Context) error {
	last, changed, reported := int64(-1), time.Now(), time.Now()
	for retry.Sleep(ctx, 10*time.Millisecond) {
		ready := r.ready.Load()
		if ready != last {
			last, changed = ready, time.Now()
		}

		switch {
		case ready == int64(r.Pods):
			return nil
		case time.Since(changed) > maxStall:
			return fmt.Errorf("%d pods have been ready for %v; want %d", ready, maxStall, r.Pods)
		case time.Since(reported) > 10*time.Second:
			r.report("%d of %d pods are ready", ready, r.Pods)
			reported = time.Now()
		}
	}

	return context.Cause(ctx)
}

// checkQuotas shows that the quotas have counted all pods, and that the LimitRanges have completed all pods.
func (r *admittedRun) checkQuotas(ctx context.Context) error {
	return r.forEachNamespace(func(namespace string, pods int) error {
		return r.awaitQuotaUsage(ctx, namespace, pods)
	})
}

// checkLimitsAndPolicy shows that a Deployment's pods have the LimitRange's default, and that the policy refuses the
// pods of a Deployment with an untrusted image.
func (r *admittedRun) checkLimitsAndPolicy(ctx context.Context) error {
	namespace := namespaceOfSet(0)
	pods, err := r.fetch(ctx, "GET", podsPath(namespace)+"?labelSelector=app%3Dapp0", "")
	if err != nil {
		return err
	}

	var list struct {
		Items []struct{ Spec json.RawMessage }
	}
	if err := json.Unmarshal([]byte(pods), &list); err != nil {
		return fmt.Errorf("decoding a Deployment's pods: %w", err)
	}

	limited := 0
	for _, pod := range list.Items { // its status repeats the limit
		limited += strings.Count(string(pod.Spec), defaultMemoryLimit)
	}
	if limited != r.Replicas {
		return fmt.Errorf("%d of a Deployment's %d pods have the LimitRange's default", limited, r.Replicas)
	}

	untrusted := r.newApp("untrusted", "refusal", 2)
	untrusted.registry = "untrusted.example.com"
	if _, err := r.fetch(ctx, "POST", deploymentsPath(namespace), untrusted.deployment()); err != nil {
		return err
	}

	err = r.await(ctx, "the refusal of a Deployment's pods", func() error {
		deployment, err := r.fetch(ctx, "GET", deploymentsPath(namespace)+"/untrusted", "")
		if err == nil && !strings.Contains(deployment, policyMessage) {
			return errors.New("the Deployment does not show the policy's message")
		}
		return err
	})
	if err != nil {
		return err
	}

	pods, err = r.fetch(ctx, "GET", podsPath(namespace)+"?labelSelector=app%3Duntrusted", "")
	if err == nil && strings.Contains(pods, untrusted.registry) {
		return errors.New("a Deployment with an untrusted image has pods")
	}

	return err
}
