package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterparts/clusterparts/internal/retry"
)

// churnRun creates Deployments at a fixed rate, however slowly the server answers, and deletes each a while after its
// pods are ready. Times count from when a request was due.
type churnRun struct {
	*admittedRun

	mu             sync.Mutex
	apps           map[string]*churnApp // by name
	writes, starts []time.Duration
}

// churnApp is a Deployment whose pods are awaited.
type churnApp struct {
	due      time.Time
	ready    map[string]bool // by the name of the pod
	allReady chan struct{}
}

// churnPods measures the writes, and the time from the creation of a Deployment until a watch shows a pod of it ready.
// Kubernetes' goal begins later, at the creation of the pod.
func (r *admittedRun) churnPods(ctx context.Context) (fleetFigures, error) {
	c := &churnRun{admittedRun: r, apps: map[string]*churnApp{}}
	version, err := r.readListVersion(ctx)
	if err != nil {
		return nil, err
	}

	watching, stopWatching := context.WithCancel(ctx)
	var watch sync.WaitGroup
	watch.Go(func() {
		if err := c.watchStarts(watching, version); watching.Err() == nil {
			r.fail(fmt.Errorf("watching the pods that come and go: %w", err))
		}
	})

	err = c.runApps(ctx)
	stopWatching()
	watch.Wait()
	if err != nil {
		return nil, err
	}

	// All pods that came have gone, and no other has.
	if err := r.awaitReadyPods(ctx); err != nil {
		return nil, err
	}

	return fleetFigures{
		"writeMillis": c.summarize("writes", c.writes),
		"startMillis": c.summarize("starts", c.starts),
	}, nil
}

func (r *admittedRun) readListVersion(ctx context.Context) (string, error) {
	text, err := r.fetch(ctx, "GET", podsPath("default"), "")
	if err != nil {
		return "", err
	}

	var list struct {
		Metadata struct{ ResourceVersion string }
	}
	err = json.Unmarshal([]byte(text), &list)
	return list.Metadata.ResourceVersion, err
}

// summarize reports times, and returns their 99th percentile in ms.
func (c *churnRun) summarize(what string, times []time.Duration) float64 {
	slices.Sort(times)
	at := func(percent int) float64 { return toMillis(times[(len(times)*percent+99)/100-1]) }
	c.report("%d %s: p50 %.0f ms, p99 %.0f ms, the longest %.0f ms", len(times), what, at(50), at(99), at(100))
	return at(99)
}

func (c *churnRun) runApps(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	began, interval := time.Now(), time.Second/time.Duration(c.churnSetsPerSecond())
	for i := 0; time.Duration(i)*interval < c.churn && ctx.Err() == nil; i++ {
		due := began.Add(time.Duration(i) * interval)
		retry.Sleep(ctx, time.Until(due))

		namespace := namespaceOfSet(i % c.countNamespaces() * kubeSetsPerNamespace)
		g.Go(func() error { return c.runApp(ctx, namespace, fmt.Sprint("churn", i), due) })
	}

	return g.Wait()
}

// runApp takes a Deployment and its Service from their creation to their deletion.
func (c *churnRun) runApp(ctx context.Context, namespace, name string, due time.Time) error {
	awaited := &churnApp{due: due, ready: map[string]bool{}, allReady: make(chan struct{})}
	c.mu.Lock()
	c.apps[name] = awaited
	c.mu.Unlock()

	app, services := c.newApp(name, "churn", churnReplicas), "api/v1/namespaces/"+namespace+"/services"
	if err := c.timeWrite(ctx, due, "POST", deploymentsPath(namespace), app.deployment()); err != nil {
		return err
	}
	if err := c.timeWrite(ctx, time.Now(), "POST", services, app.service()); err != nil {
		return err
	}

	select {
	case <-awaited.allReady:
	case <-time.After(maxStall):
		return fmt.Errorf("the pods of %s/%s are not ready after %v", namespace, name, maxStall)
	case <-ctx.Done():
		return ctx.Err()
	}

	retry.Sleep(ctx, time.Until(due.Add(churnLifetime)))
	if err := c.timeWrite(ctx, time.Now(), "DELETE", services+"/"+name, ""); err != nil {
		return err
	}

	return c.timeWrite(ctx, time.Now(), "DELETE", deploymentsPath(namespace)+"/"+name, "")
}

func (c *churnRun) timeWrite(ctx context.Context, due time.Time, method, path, body string) error {
	_, err := c.fetch(ctx, method, path, body)
	took := time.Since(due)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.writes = append(c.writes, took)
	return err
}

// podEvent has what the benchmark needs of an event of a watch.
type podEvent struct {
	Type   string
	Object struct {
		Metadata struct {
			Name, ResourceVersion string
			Labels                struct{ App string }
		}
		Status  json.RawMessage // a string in an ERROR
		Message string          // of an ERROR
	}
}

func (e *podEvent) isReady() bool {
	type condition struct{ Type, Status string }
	var status struct{ Conditions []condition }
	return json.Unmarshal(e.Object.Status, &status) == nil &&
		slices.Contains(status.Conditions, condition{"Ready", "True"})
}

// watchStarts resumes a watch that the server has ended, and fails if that is not possible.
func (c *churnRun) watchStarts(ctx context.Context, version string) error {
	for {
		events, err := c.call(ctx, "GET", "api/v1/pods?watch=1&labelSelector=purpose%3Dchurn&resourceVersion="+version, "")
		if err != nil {
			return err
		}

		var event podEvent
		for decoder := json.NewDecoder(events); decoder.Decode(&event) == nil && event.Type != "ERROR"; {
			version = event.Object.Metadata.ResourceVersion
			if event.isReady() {
				c.noteStart(event.Object.Metadata.Labels.App, event.Object.Metadata.Name)
			}
		}

		events.Close()
		if event.Type == "ERROR" {
			return errors.New(event.Object.Message)
		}
	}
}

func (c *churnRun) noteStart(name, pod string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	app := c.apps[name]
	if app == nil || app.ready[pod] {
		return
	}

	app.ready[pod] = true
	c.starts = append(c.starts, time.Since(app.due))
	if len(app.ready) == churnReplicas {
		close(app.allReady)
		delete(c.apps, name)
	}
}
