package api

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

const (
	defaultTTL = 15 * 60 // seconds
	// maxLife bounds how long a sandbox can hold up the drain of its node.
	maxLife = 24 * time.Hour
)

// record is the row of a sandbox, which owns the sandbox's pod.
type record struct {
	Name    string    `json:"name"`
	Spec    spec      `json:"spec"`
	Pool    string    `json:"pool"`
	PodKey  string    `json:"pod"`
	ID      string    `json:"id"` // random, for its host names
	Created time.Time `json:"created"`
	Ports   []uint16  `json:"ports,omitempty"` // all that have had a host name
}

type sandbox struct {
	record
	pod     workload.Pod
	session *session.Session
}

// Status is what the API shows of a sandbox.
type Status struct {
	Name    string    `json:"name"`
	Pool    string    `json:"pool"`
	State   string    `json:"state"`            // starting, running, paused or ended
	Reason  string    `json:"reason,omitempty"` // why it has ended, such as OOMKilled
	Message string    `json:"message,omitempty"`
	Node    string    `json:"node,omitempty"`
	Expires time.Time `json:"expires"`
	// Unenforced names the limits and guards that the node waives, or cannot enforce.
	Unenforced []string `json:"unenforced,omitempty"`
}

func (b sandbox) status() Status {
	s := Status{
		Name:       b.Name,
		Pool:       b.Pool,
		State:      "starting",
		Message:    b.pod.Status.Message,
		Node:       b.pod.Status.Node,
		Expires:    b.pod.Expires,
		Unenforced: b.pod.Status.Unenforced,
	}

	switch {
	case b.pod.Finished():
		s.State = "ended"
	case b.pod.Paused():
		s.State = "paused"
	case b.pod.Status.Phase == workload.Running:
		s.State = "running"
	}

	if exit := b.pod.Status.Exit; exit != nil {
		s.Reason, s.Message = exit.Reason, exit.Message
	}

	return s
}

// findTx returns raftstore.ErrNotFound also for a row whose pod has expired.
func (a *account) findTx(tx *raftstore.Tx, name string) (sandbox, error) {
	row, err := a.sandboxes.GetTx(tx, name)
	if err != nil {
		return sandbox{}, err
	}

	pod, err := a.node.Pods.GetTx(tx, row.Value.PodKey)
	if err != nil {
		return sandbox{}, err
	}

	// A pool uses no name twice, but an operator might.
	if pod.Value.Owner != a.sandboxes.Prefix()+name || pod.Value.Status.Stop == workload.Delete {
		return sandbox{}, raftstore.ErrNotFound
	}

	return sandbox{record: row.Value, pod: pod.Value, session: a.node.Session(pod.Key)}, nil
}

func (a *account) find(ctx context.Context, name string) (box sandbox, err error) {
	if err := checkName("sandbox", name); err != nil {
		return sandbox{}, err
	}

	_, err = a.update(ctx, func(tx *raftstore.Tx) (err error) {
		box, err = a.findTx(tx, name)
		return err
	})
	if err != nil {
		return sandbox{}, fmt.Errorf("finding sandbox %s: %w", name, err)
	}

	return box, nil
}

// inSandbox gives a handler the caller's sandbox that the path names.
func inSandbox(handle func(context.Context, *request, sandbox) error) handler {
	return func(ctx context.Context, r *request) error {
		box, err := r.find(ctx, r.in.PathValue("sandbox"))
		if err != nil {
			return err
		}
		return handle(ctx, r, box)
	}
}

func showSandbox(_ context.Context, r *request, box sandbox) error { return r.reply(box.status()) }

func listSandboxes(ctx context.Context, r *request) error {
	rows, err := values(ctx, r.sandboxes)
	if err != nil {
		return err
	}

	list := []Status{}
	for _, row := range rows {
		box, err := r.find(ctx, row.Name)
		if err == nil {
			list = append(list, box.status())
		} else if !errors.Is(err, raftstore.ErrNotFound) {
			return err
		}
	}

	return r.reply(list)
}

// deleteSandbox deletes the pod itself, since a new row with the same name would keep the pod alive.
func deleteSandbox(ctx context.Context, r *request) error {
	_, err := r.update(ctx, func(tx *raftstore.Tx) error {
		box, err := r.findTx(tx, r.in.PathValue("sandbox"))
		if err != nil {
			return err
		}
		return errors.Join(r.node.Pods.DeleteTx(tx, box.PodKey), r.sandboxes.DeleteTx(tx, box.Name))
	})

	return err
}

func checkTTL(seconds int64, left time.Duration) error {
	if most := int64(left.Seconds()); seconds < 1 || seconds > most {
		return invalid("ttl", "is %d; must be from 1 to %d seconds", seconds, most)
	}
	return nil
}

func moveExpiry(ctx context.Context, r *request, box sandbox) error {
	var body struct {
		TTL int64 `json:"ttl"`
	}
	if err := r.decode(&body); err != nil {
		return err
	}
	if err := checkTTL(body.TTL, maxLife-time.Since(box.Created)); err != nil {
		return err
	}

	box.pod.Expires = time.Now().Add(time.Duration(body.TTL) * time.Second)
	if _, err := r.node.Pods.SetExpiry(ctx, box.PodKey, box.pod.Expires); err != nil {
		return err
	}

	return r.reply(box.status())
}

func pause(ctx context.Context, r *request, box sandbox) error {
	return r.node.Pods.Pause(ctx, box.PodKey)
}

func resume(ctx context.Context, r *request, box sandbox) error {
	return r.node.Pods.Resume(ctx, box.PodKey)
}
