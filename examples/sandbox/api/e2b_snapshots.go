package api

import (
	"cmp"
	"context"
	"net/http"
	"sync"
)

const maxForks = 20

// e2bSnapshot has an ID that serves as a template.
type e2bSnapshot struct {
	ID    string   `json:"snapshotID"`
	Names []string `json:"names"`
}

func newE2BSnapshot(saved snapshot) e2bSnapshot {
	return e2bSnapshot{ID: saved.Name, Names: []string{saved.Name}}
}

func (e *e2b) createSnapshot(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		Name string `json:"name"`
	}
	if err := r.decodeIfAny(&body); err != nil {
		return err
	}

	name := cmp.Or(templateName(body.Name), newName())
	if err := checkSnapshotName("name", name); err != nil {
		return err
	}

	saved, err := box.saveSnapshot(ctx, snapshot{Name: name})
	if err != nil {
		return err
	}

	return r.replyWith(http.StatusCreated, newE2BSnapshot(saved))
}

func (e *e2b) deleteSnapshot(ctx context.Context, r *request) error {
	found, err := r.resolveTemplate(ctx, r.in.PathValue("name"))
	if err != nil {
		return err
	}
	if found.Pool != "" {
		return notServed("deleting a pool", "only the operator can")
	}

	return r.acknowledge(r.deleteSnapshot(ctx, found.Snapshot))
}

// forkSandbox creates sandboxes with the files and options of another, by way of a snapshot. Each may fail alone.
func (e *e2b) forkSandbox(ctx context.Context, r *request, box sandbox) error {
	body := struct {
		Timeout int64 `json:"timeout"`
		Count   int   `json:"count"`
	}{Timeout: e2bTimeout, Count: 1}
	if err := r.decodeIfAny(&body); err != nil {
		return err
	}

	if err := checkTTL(body.Timeout, maxLife); err != nil {
		return err
	}
	if body.Count < 1 || body.Count > maxForks {
		return invalid("count", "is %d; must be from 1 to %d", body.Count, maxForks)
	}

	saved, err := box.saveSnapshot(ctx, snapshot{Name: "fork-" + randomName()})
	if err != nil {
		return err
	}

	forks, failures := make([]sandbox, body.Count), make([]error, body.Count)
	var creating sync.WaitGroup
	for i := range forks {
		creating.Go(func() { forks[i], failures[i] = r.create(ctx, "", box.specOfFork(saved, body.Timeout)) })
	}
	creating.Wait()
	r.discardSnapshot(ctx, saved)

	var results []map[string]any
	for i, failure := range failures {
		if failure == nil {
			results = append(results, map[string]any{"sandbox": e.describeWithTokens(forks[i])})
		} else {
			results = append(results, map[string]any{"error": e.convertError(r.out, r.in, failure)})
		}
	}

	return r.replyWith(http.StatusCreated, results)
}

func (b sandbox) specOfFork(saved snapshot, ttl int64) spec {
	want, egress := b.Spec, b.network()
	want.Pool, want.Snapshot, want.TTL = "", saved.Name, ttl
	want.Allow, want.Deny = egress.Allow, egress.Deny

	if want.Visits.Token != "" {
		want.Visits.Token = randomName()
	}

	return want
}

// discardSnapshot works also if the client has gone.
func (a *account) discardSnapshot(ctx context.Context, saved snapshot) {
	ctx, cancel := outlastClient(ctx)
	defer cancel()

	if err := a.deleteSnapshot(ctx, saved.Name); err != nil {
		a.log.Warn("the snapshot of a fork is not removed", "key", a.key.Name, "snapshot", saved.Name, "error", err)
	}
}
