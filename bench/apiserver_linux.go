package main

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	apiObjects  = 10_000
	apiWatchers = 100
	apiEvents   = 2000

	apiConfigMaps = "api/v1/namespaces/default/configmaps"
	apiPods       = "api/v1/namespaces/default/pods"
)

var apiConfigMap = `{"metadata": {"name": "%s", "labels": {"app": "web"}}, "data": {"settings": "` +
	strings.Repeat("x", 256) + `"}}`

const apiPod = `{"metadata": {"name": "%s", "labels": {"app": "web"}}, "spec": {"containers": [{"name": "main", "image": "web", "command": ["/bin/web", "-port", "8080"],
	"ports": [{"name": "http", "containerPort": 8080}], "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}}}]}}`

// onNewMachine gives work a box, and a client for whichever API server it starts there. The client speaks JSON without
// gzip, over HTTP/1.1.
func onNewMachine(ctx context.Context, work func(context.Context, *kubernetes) error) (err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()

	m, err := openPodMachine()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, m.close()) }()

	k, err := prepareKubernetes(ctx, m)
	if err != nil {
		return err
	}

	k.api.DisableCompression = true
	return work(ctx, k)
}

// measureAPIServers gives both RBAC, TLS, a disk with fsync and no limits of rate. In the peer's favour, ours includes
// a whole node and its controllers.
func measureAPIServers(ctx context.Context) (r [2]apiCosts, _ error) {
	program, err := buildProgram(ctx, "../cluster/apiserver/internal/benchapi")
	if err != nil {
		return r, err
	}

	for i, start := range []func(context.Context, *kubernetes) error{
		func(ctx context.Context, k *kubernetes) error { return k.startOurServer(ctx, program) },
		func(ctx context.Context, k *kubernetes) error {
			return k.startAPIServer(ctx, " --authorization-mode RBAC"+kubeWithoutLimits)
		},
	} {
		err := onNewMachine(ctx, func(ctx context.Context, k *kubernetes) (err error) {
			_, r[i].startCPU, err = k.timeWork(func() error { return start(ctx, k) })
			if err != nil {
				return err
			}
			retry.Sleep(ctx, settleDelay)
			r[i].idleRSS, _, _ = k.readMemory()
			return k.loadAPIServer(ctx, &r[i])
		})

		if err != nil {
			return r, prefixError([]string{"ours", kubeAPIServer}[i], err)
		}
	}

	return r, nil
}

func (k *kubernetes) startOurServer(ctx context.Context, program string) error {
	if err := k.startAll(program + " ."); err != nil {
		return err
	}
	return k.awaitReadiness(ctx, filepath.Base(program))
}

func (k *kubernetes) loadAPIServer(ctx context.Context, c *apiCosts) (err error) {
	// Ours has it.
	_, _ = k.fetch(ctx, "POST", "api/v1/namespaces/default/serviceaccounts", `{"metadata": {"name": "default"}}`)
	c.events, err = k.measureEvents(ctx)
	if err != nil {
		return err
	}

	c.configMaps, err = k.createObjects(ctx, apiConfigMaps, apiConfigMap, "map", apiObjects)
	if err != nil {
		return err
	}

	c.pods, err = k.createObjects(ctx, apiPods, apiPod, "pod", apiObjects)
	if err != nil {
		return err
	}

	retry.Sleep(ctx, 2*time.Second)
	inJSON, err := k.timeLists(ctx, "application/json")
	if err != nil {
		return fmt.Errorf("listing the pods in JSON: %w", err)
	}

	compact, err := k.timeLists(ctx, "application/vnd.kubernetes.protobuf, application/json")
	if err != nil {
		return fmt.Errorf("listing the pods in protobuf: %w", err)
	}

	all, err := k.fetch(ctx, "GET", apiPods, "")
	if err != nil {
		return fmt.Errorf("counting the pods: %w", err)
	}
	if n := strings.Count(all, `"image":"web"`); n != apiObjects {
		return fmt.Errorf("the list has %d pods", n)
	}

	c.firstList = inJSON[0]
	c.list, c.compactList = median(inJSON), median(compact)
	c.distinctPods, err = k.createObjects(ctx, apiPods, strings.Replace(apiPod, "-port", "%[1]s", 1),
		"distinct", apiObjects/4)
	return err
}

func (k *kubernetes) createObjects(
	ctx context.Context, path, format, prefix string, count int,
) (perSecond float64, _ error) {
	began := time.Now()
	err := forEachAtOnce(count, func(i int) error {
		_, err := k.fetch(ctx, "POST", path, fmt.Sprintf(format, fmt.Sprint(prefix, i)))
		return err
	})
	return float64(count) / time.Since(began).Seconds(), err
}

// timeLists asks for what the peer serves from its cache. The client decodes nothing.
func (k *kubernetes) timeLists(ctx context.Context, accept string) (times []float64, _ error) {
	client := *k
	client.accept = accept
	for range 5 {
		began := time.Now()
		list, err := client.call(ctx, "GET", apiPods+"?resourceVersion=0", "")
		if err != nil {
			return nil, err
		}

		_, err = io.Copy(io.Discard, list)
		list.Close()
		if err != nil {
			return nil, err
		}

		times = append(times, toMillis(time.Since(began)))
	}

	return times, nil
}

func (k *kubernetes) measureEvents(ctx context.Context) (perSecond float64, _ error) {
	g, ctx := errgroup.WithContext(ctx)
	for range apiWatchers {
		g.Go(func() error { return k.awaitEvents(ctx, apiConfigMaps, "ADDED", apiEvents) })
	}

	retry.Sleep(ctx, 2*time.Second) // for their handshakes
	began := time.Now()
	g.Go(func() error {
		_, err := k.createObjects(ctx, apiConfigMaps, apiConfigMap, "watched", apiEvents)
		return err
	})

	err := g.Wait()
	return apiWatchers * apiEvents / time.Since(began).Seconds(), err
}

// awaitEvents resumes a watch that has fallen behind, which kube-apiserver ends.
func (k *kubernetes) awaitEvents(ctx context.Context, path, eventType string, count int) error {
	last, prefix := []byte(`"resourceVersion":"0"`), []byte(`{"type":"`+eventType)
	for count > 0 {
		_, version, found := strings.Cut(string(last), `"resourceVersion":"`)
		version, _, _ = strings.Cut(version, `"`)
		if !found {
			return fmt.Errorf("a watch has ended with %.300s", last)
		}

		events, err := k.call(ctx, "GET", path+"?watch=1&labelSelector=app&resourceVersion="+version, "")
		if err != nil {
			return err
		}

		for lines := bufio.NewReaderSize(events, 64<<10); count > 0; {
			line, err := lines.ReadSlice('\n')
			if err != nil {
				break
			}
			last = append(last[:0], line...)
			if bytes.HasPrefix(line, prefix) {
				count--
			}
		}

		events.Close()
	}

	return nil
}
