package api

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"time"

	"github.com/clusterparts/clusterparts/cluster/session"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
)

// record is the row of a sandbox, which owns the sandbox's pod. For its tokens and variables, see secrets.go.
type record struct {
	Name    string    `json:"name"`
	Spec    spec      `json:"spec"`
	Pool    string    `json:"pool"`
	PodKey  string    `json:"pod"`
	ID      string    `json:"id"`              // random; part of its host names
	Token   string    `json:"token,omitempty"` // stands in for the key, for this sandbox's commands and files
	Created time.Time `json:"created"`
	Started time.Time `json:"started,omitzero"`  // the last time
	Expires time.Time `json:"expires,omitzero"`  // a copy of the pod's, which tells later why the pod is gone
	Ports   []uint16  `json:"ports,omitempty"`   // all that have had a host name
	Network *network  `json:"network,omitempty"` // nil: as in Spec

	// IsSealed means that the stored row lacks Token, Spec.Env and Spec.Visits.Token, which are in a Secret.
	IsSealed  bool `json:"sealed,omitempty"`
	IsOldKind bool `json:"oldKind,omitempty"` // stored: v0.4.0; its pod keeps no files
}

// location is the row that leads from an ID to a sandbox. The sandboxes of v0.4.0 have none.
type location struct {
	Key  string `json:"key"`
	Name string `json:"name"`
	// Token is a copy of the record's, unless that is sealed. A search for a signer reads it here, since a client can
	// make records large.
	Token string `json:"token"`
}

// sandbox is what the store had of a sandbox when it was found.
type sandbox struct {
	record
	owner     *account
	pod       workload.Pod
	nodeState state.NodeState // empty without a node
	session   *session.Session
}

func (b sandbox) diskLimit() int64 { return b.pod.Limits["ephemeral-storage"] }

// readLimit leaves room for the image's files, and for what a sandbox has written beyond its limit before it ended.
func (b sandbox) readLimit() int64 { return 2*b.diskLimit() + 1<<30 }

func isSameToken(given, want string) bool {
	return want != "" && subtle.ConstantTimeCompare([]byte(given), []byte(want)) == 1
}

// command adds the sandbox's variables. The pod cannot have them, since it started before the sandbox was created.
func (b sandbox) command(c session.Command) session.Command {
	env := map[string]string{}
	maps.Copy(env, b.Spec.Env)
	maps.Copy(env, c.Env)

	c.Env = env
	return c
}

// findTx returns a *missingError also for a row whose pod is gone, as after its expiry. The record is as it is stored:
// see [account.openTx].
func (a *account) findTx(tx *raftstore.Tx, name string) (sandbox, error) {
	row, err := a.sandboxes.GetTx(tx, name)
	if err != nil {
		return sandbox{}, orMissing(err, "sandbox", name)
	}

	pod, err := a.node.Pods.GetTx(tx, row.Value.PodKey)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return sandbox{}, err
	}

	// A pool uses no name twice, but an operator might.
	if pod.Value.Owner != a.sandboxes.Prefix()+name || pod.Value.Status.Stop == workload.Delete {
		return sandbox{}, &missingError{kind: "sandbox", name: name, fate: row.Value.describeLoss()}
	}

	box := sandbox{record: row.Value, owner: a, pod: pod.Value, session: a.node.Session(pod.Key)}
	if box.pod.Status.Node == "" {
		return box, nil
	}

	node, err := a.node.Nodes.GetTx(tx, box.pod.Status.Node)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return sandbox{}, err
	}

	box.nodeState = node.Value.Status.State
	return box, nil
}

// openTx is findTx with the sandbox's tokens and variables.
func (a *account) openTx(tx *raftstore.Tx, name string) (sandbox, error) {
	box, err := a.findTx(tx, name)
	if err != nil {
		return sandbox{}, err
	}

	box.record, err = a.unsealTx(tx, box.record)
	return box, err
}

func (r record) describeLoss() string {
	switch {
	case r.Token == "" && !r.IsSealed, r.IsOldKind: // stored: v0.4.0
		return "has expired or ended, or has lost its node"
	case time.Until(r.Expires) < time.Second: // the leader's clock may be a little ahead
		return "expired at " + r.Expires.UTC().Format(time.RFC3339)
	}

	return "is gone: its pod or its node was removed from the cluster"
}

func (a *account) find(ctx context.Context, name string) (box sandbox, err error) {
	if err := checkName("sandbox", name); err != nil {
		return sandbox{}, err
	}

	_, err = a.update(ctx, func(tx *raftstore.Tx) (err error) {
		box, err = a.openTx(tx, name)
		return err
	})

	return box, err
}

var validID = regexp.MustCompile(`^[a-z0-9]{1,64}$`)

// locate finds a sandbox of any key. The caller must check who asks, so the error tells nothing about the sandbox.
func (s *Service) locate(ctx context.Context, id string) (box sandbox, err error) {
	if !validID.MatchString(id) {
		return sandbox{}, &missingError{kind: "sandbox", name: id}
	}

	_, err = s.node.Store.Update(ctx, func(tx *raftstore.Tx) error {
		at, err := s.locations.GetTx(tx, id)
		if err != nil {
			return err
		}

		key, err := s.keys.GetTx(tx, at.Value.Key)
		if err != nil {
			return err
		}

		box, err = s.accountOf(key.Value).openTx(tx, at.Value.Name)
		if err == nil && (box.ID != id || key.Value.IsRevoked()) {
			return raftstore.ErrNotFound
		}

		return err
	})
	if err != nil {
		return sandbox{}, orMissing(err, "sandbox", id)
	}

	return box, nil
}

// findByID answers for another key's sandbox as for one that does not exist.
func (a *account) findByID(ctx context.Context, id string) (sandbox, error) {
	box, err := a.locate(ctx, id)
	if err == nil && !a.key.is(box.owner.key) {
		return sandbox{}, &missingError{kind: "sandbox", name: id}
	}
	return box, err
}

// list returns the key's sandboxes, sorted by name.
func (a *account) list(ctx context.Context) (boxes []sandbox, err error) {
	_, err = a.update(ctx, func(tx *raftstore.Tx) error {
		boxes = nil
		for _, name := range namesTx(tx, a.sandboxes.Prefix()) {
			box, err := a.openTx(tx, name)
			if err == nil {
				boxes = append(boxes, box)
			} else if !errors.Is(err, raftstore.ErrNotFound) {
				return fmt.Errorf("reading sandbox %s: %w", name, err)
			}
		}

		return nil
	})

	return boxes, err
}

// rereadTx never returns a later sandbox with the same name.
func (b sandbox) rereadTx(tx *raftstore.Tx) (sandbox, error) {
	row, err := b.owner.sandboxes.GetTx(tx, b.Name)
	if err != nil && !errors.Is(err, raftstore.ErrNotFound) {
		return sandbox{}, err
	}
	if row.Value.ID != b.ID {
		return sandbox{}, &missingError{kind: "sandbox", name: b.Name, fate: "has been deleted"}
	}

	return b.owner.findTx(tx, b.Name)
}

func (b sandbox) reread(ctx context.Context) (now sandbox, err error) {
	_, err = b.owner.update(ctx, func(tx *raftstore.Tx) (err error) {
		now, err = b.rereadTx(tx)
		if err != nil {
			return err
		}

		now.record, err = b.owner.unsealTx(tx, now.record)
		return err
	})

	return now, err
}

// update runs a transaction on the sandbox as it is now, and stores its record. A sealed record stays sealed.
func (b sandbox) update(ctx context.Context, change func(*raftstore.Tx, *sandbox) error) (raftstore.Revision, error) {
	return b.owner.update(ctx, func(tx *raftstore.Tx) error {
		now, err := b.rereadTx(tx)
		if err != nil {
			return err
		}
		if err := change(tx, &now); err != nil {
			return err
		}

		return b.owner.sandboxes.PutTx(tx, now.Name, now.record)
	})
}
