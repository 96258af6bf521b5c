package workload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/raftstore"
)

// Readiness gates are applied where a status is written, and not where it is read. So PodStatus.Ready stays the only
// word on readiness, for proxies, leaders and workers alike.

// The limits keep a status small, since every node decodes each change of it.
const (
	maxReadinessGates    = 32
	maxConditionReason   = 256
	maxConditionMessage  = 1024
	messageOfClosedGates = "it waits for its readiness gates: "
)

// PodCondition is the state of one of a pod's ReadinessGates, or a fact about a Job's pod for an [ExitRule].
type PodCondition struct {
	Type    string `json:"type"`              // written like the key of a label; required
	True    bool   `json:"true,omitempty"`    // the gate is open
	Reason  string `json:"reason,omitempty"`  // one word; cut to 256 bytes
	Message string `json:"message,omitempty"` // cut to 1,024 bytes
	// Since is when the condition was first written, or when True last changed. The table sets Since.
	Since time.Time `json:"since,omitzero"`
}

// ContainersReady reports whether the pod would be Ready without its readiness gates.
func (s PodStatus) ContainersReady() bool {
	// A server that does not know AwaitsGates leaves the field in the row when the pod ends or moves.
	return s.Ready || s.AwaitsGates && (s.Phase == Starting || s.Phase == Running)
}

// impliedConditions are the conditions of Kubernetes' own that hold for every pod whose containers are ready.
var impliedConditions = []string{"PodScheduled", "PodReadyToStartContainers", "Initialized", "ContainersReady"}

// ClosedReadinessGates returns each of the pod's ReadinessGates whose condition is missing or not True.
func (p Pod) ClosedReadinessGates() (closed []string) {
	for _, gate := range p.ReadinessGates {
		if c, _ := findCondition(p.Status.Conditions, gate); !c.True && !slices.Contains(impliedConditions, gate) {
			closed = append(closed, gate)
		}
	}
	return closed
}

func findCondition(all []PodCondition, conditionType string) (c PodCondition, found bool) {
	if i := slices.IndexFunc(all, func(c PodCondition) bool { return c.Type == conditionType }); i >= 0 {
		return all[i], true
	}
	return PodCondition{}, false
}

// SetCondition opens or closes one readiness gate of a pod, and keeps the pod's other conditions. The pod becomes Ready
// in the same write, if that was the last closed gate and the containers are ready. A pod that moves loses its
// conditions. SetCondition allows only the option raftstore.If.
//
// Errors: ErrMoved if the pod is gone or has moved since p was read; a *clusterparts.FieldError if the condition's Type
// is not one of the pod's ReadinessGates, unless the pod is a Job's; the errors of the store.
func (t *Pods) SetCondition(
	ctx context.Context, p *Pod, c PodCondition, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	if p == nil {
		return 0, fieldError("PodCondition", c.Type, "p", "is nil")
	}

	rev, err := t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return t.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
			if stored.UID() != p.UID() {
				return ErrMoved
			}
			return stored.replaceConditions(append([]PodCondition{c}, stored.Status.Conditions...), 1)
		})
	}, opts...)

	if errors.Is(err, raftstore.ErrNotFound) {
		err = ErrMoved
	}

	return rev, err
}

// ReplaceConditionsTx is [Pods.SetCondition] for all conditions of a pod, in a transaction. A gate that has no
// condition in the list is closed. Errors: raftstore.ErrNotFound, and the *clusterparts.FieldError of SetCondition.
//
// The API server calls this method. Other programs use [Pods.SetCondition].
func (t *Pods) ReplaceConditionsTx(tx *raftstore.Tx, key string, conditions []PodCondition) error {
	return t.raw.UpdateTx(tx, key, func(p *Pod) error { return p.replaceConditions(conditions, len(conditions)) })
}

// replaceConditions takes the first condition of each gate. Only the first given conditions are the caller's.
func (p *Pod) replaceConditions(conditions []PodCondition, given int) error {
	for _, c := range conditions[:given] {
		isForJob := p.Origin.Kind == Job && manifest.LabelKey(c.Type) == ""
		if !isForJob && !slices.Contains(p.ReadinessGates, c.Type) {
			reason := fmt.Sprintf("has the type %.100q; must be one of the gates %q", c.Type, p.ReadinessGates)
			return fieldError("Pod", p.Key(), "status.conditions", reason)
		}
	}

	var next []PodCondition
	for _, gate := range p.listKeptConditions(conditions) {
		c, found := findCondition(conditions, gate)
		if !found {
			continue
		}

		c.Reason = cutText(c.Reason, maxConditionReason)
		c.Message = cutText(c.Message, maxConditionMessage)
		c.Since = time.Now().UTC()
		if before, had := findCondition(p.Status.Conditions, gate); had && before.True == c.True {
			c.Since = before.Since
		}

		next = append(next, c)
	}

	p.changeBehindGates(func(s *PodStatus) { s.Conditions = next })
	return nil
}

func cutText(text string, limit int) string {
	return strings.ToValidUTF8(text[:min(len(text), limit)], "")
}

// changeBehindGates gives change the status as the pod's node has reported it, and applies the gates to the result.
func (p *Pod) changeBehindGates(change func(*PodStatus)) {
	s, before := &p.Status, p.Status
	s.Ready = s.ContainersReady()
	if cause.OrEarlier(s.Cause, s.Message) == cause.ClosedGates {
		s.Cause, s.Message = "", ""
	}

	change(s)
	s.Cause = cause.UnlessLone(s.Cause, s.Message)

	closed := p.ClosedReadinessGates()
	s.AwaitsGates = s.Ready && len(closed) > 0
	s.Ready = s.Ready && len(closed) == 0
	if s.AwaitsGates && s.Stop == "" {
		s.Cause, s.Message = cause.ClosedGates, messageOfClosedGates+strings.Join(closed, ", ")
	}

	// Plans take ReadySince for proof that the pod has been ready, and count MinReady from it.
	if s.Ready {
		for _, c := range s.Conditions {
			if slices.Contains(p.ReadinessGates, c.Type) {
				s.ReadySince = laterOf(s.ReadySince, c.Since)
			}
		}
	} else {
		s.ReadySince = before.ReadySince
	}

	s.noteEndOfReadiness(before)
}

// mayHaveReadinessGates saves decoding the rows of all other pods.
func mayHaveReadinessGates(tx *raftstore.Tx, key string) bool {
	kv, _ := tx.Get(podPrefix + key) // the caller meets the same error
	return mayHaveMember(kv.Value, "readinessGates")
}

// reportBehindGatesTx is Report for a pod that may have readiness gates.
func (t *Pods) reportBehindGatesTx(tx *raftstore.Tx, p *Pod, change func(*PodStatus)) error {
	return t.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
		if stored.Status.Placement != p.Status.Placement {
			return ErrMoved
		}
		stored.changeBehindGates(change)
		return nil
	})
}

func (v *validator) checkReadinessGates(path string, gates []string) {
	if len(gates) > maxReadinessGates {
		v.Addf(path, "has %d gates; must have at most %d", len(gates), maxReadinessGates)
		return
	}

	for i, gate := range gates {
		at := fmt.Sprintf("%s[%d]", path, i)
		v.Check(at, manifest.LabelKey(gate))
		if slices.Contains(gates[:i], gate) {
			v.Addf(at, "is %q again; must be unique", gate)
		}
	}
}

func (r podReader) readReadinessGates(spec jsonObject) {
	var gates []string
	read := func(o jsonObject) {
		for _, gate := range o.takeObjects("readinessGates") {
			// Kubernetes allows a gate twice.
			name := gate.takeString("conditionType")
			if len(gates) <= maxReadinessGates && !slices.Contains(gates, name) {
				gates = append(gates, name)
			}
		}
		o.r.checkReadinessGates(o.pathOf("readinessGates"), gates)
	}

	if spec.readLearntFields(read, "readinessGates") {
		r.pod.ReadinessGates = gates
	}
}
