package api

import (
	"context"
	"errors"
	"fmt"
	"strings"
)

const defaultTTL = 15 * 60 // seconds

func listPools(ctx context.Context, r *request) error {
	pools, err := r.Pools(ctx)
	if err != nil {
		return err
	}
	return r.reply(pools)
}

// createSandbox can be repeated by a client that has lost the answer, since the client chooses the name.
func createSandbox(ctx context.Context, r *request) error {
	body := struct {
		Pool     string            `json:"pool"`
		Snapshot string            `json:"snapshot"`
		TTL      int64             `json:"ttl"`
		Allow    []string          `json:"allow"`
		Env      map[string]string `json:"env"`
		Labels   map[string]string `json:"labels"`
		Sleep    bool              `json:"sleep"`
	}{TTL: defaultTTL}
	if err := r.decode(&body); err != nil {
		return err
	}

	want := spec{
		Pool: body.Pool, Snapshot: body.Snapshot, TTL: body.TTL, Allow: body.Allow,
		Env: body.Env, Labels: body.Labels, Sleep: body.Sleep,
	}

	return r.replyStatus(r.create(ctx, r.in.PathValue("sandbox"), want))
}

func (r *request) replyStatus(box sandbox, err error) error {
	if err != nil {
		return err
	}
	return r.reply(box.status())
}

func listSandboxes(ctx context.Context, r *request) error {
	boxes, err := r.list(ctx)
	if err != nil {
		return err
	}

	list := []Status{}
	for _, box := range boxes {
		if box.hasLabels(r.in.URL.Query()["label"]) {
			list = append(list, box.status())
		}
	}

	return r.reply(list)
}

// hasLabels takes terms of the forms NAME=VALUE and NAME.
func (b sandbox) hasLabels(terms []string) bool {
	for _, term := range terms {
		name, want, hasValue := strings.Cut(term, "=")
		if value, exists := b.Spec.Labels[name]; !exists || hasValue && value != want {
			return false
		}
	}
	return true
}

func showSandbox(_ context.Context, r *request, box sandbox) error { return r.reply(box.status()) }

func deleteSandbox(ctx context.Context, _ *request, box sandbox) error { return box.delete(ctx) }

func pauseSandbox(ctx context.Context, _ *request, box sandbox) error { return box.pause(ctx) }

func resumeSandbox(ctx context.Context, _ *request, box sandbox) error { return box.resume(ctx) }

func putToSleep(ctx context.Context, r *request, box sandbox) error {
	return r.replyStatus(box.sleep(ctx))
}

type lifetime struct {
	TTL int64 `json:"ttl"`
}

func moveExpiry(ctx context.Context, r *request, box sandbox) error {
	var body lifetime
	if err := r.decode(&body); err != nil {
		return err
	}
	return r.replyStatus(box.setExpiry(ctx, body.TTL))
}

func startSandbox(ctx context.Context, r *request, box sandbox) error {
	body := lifetime{TTL: box.Spec.TTL}
	if err := r.decodeIfAny(&body); err != nil {
		return err
	}

	if r.flag("force") {
		return r.replyStatus(box.startWithWhatIsLeft(ctx, body.TTL))
	}

	started, err := box.start(ctx, body.TTL)
	if err != nil && box.hasLostFiles() {
		return fmt.Errorf("%w; start?force starts it with the files of its last sleep, or of its image", err)
	}

	return r.replyStatus(started, err)
}

func createSnapshot(ctx context.Context, r *request) error {
	var body struct {
		Sandbox string `json:"sandbox"`
	}
	name := r.in.PathValue("snapshot")
	if err := errors.Join(checkSnapshotName("name", name), r.decode(&body)); err != nil {
		return err
	}

	box, err := r.find(ctx, body.Sandbox)
	if err != nil {
		return err
	}

	saved, err := box.saveSnapshot(ctx, snapshot{Name: name})
	if err != nil {
		return err
	}

	return r.reply(saved.forClient())
}

func listSnapshots(ctx context.Context, r *request) error {
	all, err := values(ctx, r.snapshots)
	if err != nil {
		return err
	}

	for i, saved := range all {
		all[i] = saved.forClient()
	}

	return r.reply(all)
}

func deleteSnapshot(ctx context.Context, r *request) error {
	return r.deleteSnapshot(ctx, r.in.PathValue("snapshot"))
}
