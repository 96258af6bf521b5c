package workload

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// A resize takes four writes: the request; the word of the pod's node that it can do it; the leader's grant, which
// changes the pod's own fields; and the node's word that it is done. So the pod's fields never have more than the node
// has room for, also for a reader that knows nothing of resizing.

// ResizeStatus is the state of a pod that [Pods.Resize] has been called for. Do not modify what it points to.
type ResizeStatus struct {
	// Generation is that of the last request.
	Generation uint64 `json:"generation"`
	// Written is the size that the pod had before its first resize.
	Written Size `json:"written"`

	// Wanted is the size that waits for its grant, or nil. Reason and Message say why, once the leader has judged it.
	Wanted  *Size        `json:"wanted,omitempty"`
	Reason  ResizeReason `json:"reason,omitempty"`
	Message string       `json:"message,omitempty"`
	// Asked is when Wanted was asked for, to the second.
	Asked time.Time `json:"asked,omitzero"`

	// Granted is the size that the pod's own fields have, or nil if they have Written.
	Granted *Size `json:"granted,omitempty"`
	// Previous is the last size that the node has applied before Granted, and Held are the greatest requests since
	// then. Since is the time of the grant, to the second. All three count only while [ResizeStatus.InProgress].
	Previous *Size            `json:"previous,omitempty"`
	Held     map[string]int64 `json:"held,omitempty"`
	Since    time.Time        `json:"since,omitzero"`

	// Report is written by the pod's node.
	Report ResizeReport `json:"report,omitzero"`
}

// ResizeReport is what a node says of a pod's resize.
type ResizeReport struct {
	// Seen is the Generation of the last wanted size that the node has looked at. Refusal says why the node could not
	// apply that size, and is empty if the node can.
	Seen    uint64 `json:"seen,omitempty"`
	Refusal string `json:"refusal,omitempty"`
	// Applied is the Generation of the last granted size that all containers have had. Failure says why they do not
	// have the present one yet. The node keeps trying, but reports no Failure while a later size is pending.
	Applied uint64 `json:"applied,omitempty"`
	Failure string `json:"failure,omitempty"`
}

// ResizeReason says why a wanted size is not granted. The leader looks again every second.
type ResizeReason string

// The reasons.
const (
	// ResizeDeferred means that other pods have the room, or that the node has not answered.
	ResizeDeferred ResizeReason = "Deferred"
	// ResizeInfeasible means that the node is too small, or that its runner cannot resize the pod.
	ResizeInfeasible ResizeReason = "Infeasible"
)

// Pending reports whether a size waits for its grant. r may be nil.
func (r *ResizeStatus) Pending() bool { return r != nil && r.Wanted != nil }

// InProgress reports whether the pod's node has yet to apply the granted size. r may be nil.
func (r *ResizeStatus) InProgress() bool {
	return r != nil && r.Granted != nil && r.Previous != nil && r.Report.Applied < r.Granted.Generation
}

// Reserves reports whether the scheduler keeps room for the wanted size, so that new pods do not take the room that the
// pod waits for. r may be nil.
func (r *ResizeStatus) Reserves() bool {
	return r.Pending() && r.Report.Seen == r.Wanted.Generation && r.Report.Refusal == "" && r.Reason != ResizeInfeasible
}

// present returns the size that the pod's fields have.
func (r *ResizeStatus) present() *Size { return cmp.Or(r.Granted, &r.Written) }

// afterMove keeps the granted size, which the next node starts the pod with. The wanted one might fit on no node.
func (r *ResizeStatus) afterMove() *ResizeStatus {
	if r == nil {
		return nil
	}
	return &ResizeStatus{Generation: r.Generation, Written: r.Written, Granted: r.Granted}
}

// HeldRequests returns what the pod takes of its node: its Requests, or more until the node has made the pod smaller.
// Do not modify the map.
func (p Pod) HeldRequests() map[string]int64 {
	if r := p.Status.Resize; r.InProgress() {
		return raiseAmounts(p.Requests, r.Held)
	}
	return p.Requests
}

// reservedRequests are those that the scheduler counts.
func (p *Pod) reservedRequests() map[string]int64 {
	switch r := p.Status.Resize; {
	case r == nil:
		return p.Requests
	case r.Reserves():
		return raiseAmounts(p.HeldRequests(), r.Wanted.Requests)
	}
	return p.HeldRequests()
}

// Resize asks for other requests and limits of "cpu" and "memory" for a pod, without stopping the pod. Amounts and
// containers that to leaves out stay as they were last asked for. A limit can be added, but not removed.
//
// Resize returns once the request is stored. The leader grants the size when the pod's node has room, and only then do
// the pod's own fields change. The node then applies the size, and restarts a container only for its RestartOnResize.
// PodStatus.Resize shows each stage. A later request replaces one that still waits.
//
// A set does not replace its resized pod, and makes new pods with the size of its template. A pod that moves keeps its
// granted size. So does a pod that is put again as it was written. Resize allows only the option raftstore.If.
//
// Errors: raftstore.ErrNotFound; raftstore.ErrConflict for a pod that stops, has finished or awaits admission; a
// *clusterparts.FieldError for each invalid field; the errors of the store.
func (t *Pods) Resize(
	ctx context.Context, key string, to Size, opts ...raftstore.WriteOption,
) (raftstore.Revision, error) {
	return t.store.Update(ctx, func(tx *raftstore.Tx) error { return t.ResizeTx(tx, key, to) }, opts...)
}

// ResizeTx is Resize in a transaction.
func (t *Pods) ResizeTx(tx *raftstore.Tx, key string, to Size) error {
	return t.raw.UpdateTx(tx, key, func(p *Pod) error {
		if p.Status.Stop != "" || p.Finished() || p.AwaitsAdmission() {
			return fmt.Errorf("workload: pod %s stops, has finished or awaits admission: %w", key, raftstore.ErrConflict)
		}
		if err := p.checkResizeRequest(to); err != nil {
			return err
		}

		r := *cmp.Or(p.Status.Resize, &ResizeStatus{Written: p.Size()})
		if !p.fitsSize(r.Written) || !p.fitsSize(*cmp.Or(r.Wanted, r.present())) {
			// A server of an earlier version has put another pod, and kept the status that it does not know.
			// stored: v0.3.0
			r = ResizeStatus{Generation: r.Generation, Written: p.Size()}
			p.Status.Resize = nil
		}

		next := p.mergeSize(*cmp.Or(r.Wanted, r.present()), to)
		noteWrittenValues(&r.Written, p.AsWritten(), next)

		r.Generation++
		next.Generation = r.Generation
		r.Wanted, r.Reason, r.Message = &next, "", ""
		r.Asked = time.Now().UTC().Truncate(time.Second)
		p.Status.Resize = &r

		return p.checkWantedSize()
	})
}

// checkResizeRequest checks what a size can get wrong before it is merged.
func (p *Pod) checkResizeRequest(to Size) error {
	v := newValidator("Size of", p.Key())
	v.checkResizable("requests", to.Requests, 0)
	v.checkResizable("sharedLimits", to.SharedLimits, 1)

	has := p.AllContainers()
	for i, asked := range to.Containers {
		at := indexPath("containers", i) + "."
		v.checkResizable(at+"requests", asked.Requests, 0)
		v.checkResizable(at+"limits", asked.Limits, 1)

		j := slices.IndexFunc(has, func(c Container) bool { return c.Name == cmp.Or(asked.Name, p.MainName()) })
		if j < 0 {
			v.Addf(at+"name", "is %.80q; must be one of the pod's containers, and no debug container", asked.Name)
			continue
		}

		v.checkDerivedValues(at, has[j], asked)
	}

	return v.Err()
}

// maxResizedAmount keeps the sum of a pod's containers from overflowing.
const maxResizedAmount = 1 << 50

func (v *validator) checkResizable(path string, amounts map[string]int64, least int64) {
	for _, name := range slices.Sorted(maps.Keys(amounts)) {
		switch at, amount := path+"["+name+"]", amounts[name]; {
		case !slices.Contains(resizable, name):
			v.Add(at, "cannot change; only cpu and memory can be resized")
		case amount < least || amount > maxResizedAmount:
			v.Addf(at, "is %d; must be from %d to %d", amount, least, int64(maxResizedAmount))
		}
	}
}

func (v *validator) checkDerivedValues(at string, c Container, asked ContainerSize) {
	for _, name := range slices.Sorted(maps.Keys(asked.Env)) {
		if _, has := c.Env[name]; !has {
			v.Addf(at+"env", "has %.80q; must have only variables that the container has", name)
		}
	}

	if len(asked.Command) > 0 && len(asked.Command) != len(c.Command) {
		v.Addf(at+"command", "must have %d words, as the container's has", len(c.Command))
	}
	if len(asked.Args) > 0 && len(asked.Args) != len(c.Args) {
		v.Addf(at+"args", "must have %d words, as the container's have", len(c.Args))
	}
}

// checkWantedSize checks the pod as it would be after the grant.
func (p *Pod) checkWantedSize() error {
	resized := p.WithSize(*p.Status.Resize.Wanted)
	if err := resized.Validate(); err != nil {
		return err
	}

	// The main container is exempt, since it also gets what an init container requests beyond the others.
	v := newValidator("Size of", p.Key())
	for _, c := range slices.Concat(resized.Init, resized.Containers) {
		for _, name := range resizable {
			if limit := c.Limits[name]; limit > 0 && limit < c.Requests[name] {
				v.Addf("containers["+c.Name+"].limits["+name+"]", "is %d; must be at least the request, %d",
					limit, c.Requests[name])
			}
		}
	}

	return v.Err()
}

// GrantResize gives a pod the size that p waits for. The leader calls GrantResize once it has found room on the pod's
// node. GrantResize does nothing if the pod is gone, has been placed or moved, or has asked for another size since p
// was read. The only option that is allowed is raftstore.If.
//
// The leader's scheduler calls this method. Use [Pods.Resize] to ask for a size.
func (t *Pods) GrantResize(ctx context.Context, p *Pod, opts ...raftstore.WriteOption) (raftstore.Revision, error) {
	if p == nil {
		return 0, fieldError("Size of", "", "p", "is nil")
	}

	return t.store.Update(ctx, func(tx *raftstore.Tx) error {
		return ignoreNotFound(t.raw.UpdateTx(tx, p.Key(), func(stored *Pod) error {
			if stored.waitsForSameSize(p) {
				stored.takeWantedSize()
			}
			return nil
		}))
	}, opts...)
}

func (p *Pod) waitsForSameSize(judged *Pod) bool {
	s, then := &p.Status, &judged.Status
	return s.Serial == then.Serial && s.Placement == then.Placement && s.Stop == "" &&
		s.Resize.Pending() && then.Resize.Pending() && s.Resize.Generation == then.Resize.Generation
}

func (p *Pod) takeWantedSize() {
	r := *p.Status.Resize
	switch {
	case p.Status.Node == "":
		r.Previous, r.Held = nil, nil
	case r.InProgress():
		r.Held = pickResizable(p.HeldRequests())
	default:
		r.Previous, r.Held = new(*r.present()), pickResizable(p.Requests)
	}

	r.Granted, r.Since = r.Wanted, time.Now().UTC().Truncate(time.Second)
	r.Wanted, r.Reason, r.Message, r.Asked = nil, "", "", time.Time{}

	*p = p.WithSize(*r.Granted)
	p.Status.Resize = &r
}

// admitResizedPod is admitPod for a stored pod that has been asked to resize. The comparison is with the pod as it was
// written. The resize ends only with a change that moves the pod.
func admitResizedPod(tx *raftstore.Tx, key string, old, p *Pod) error {
	r, written := old.Status.Resize, old.AsWritten()
	written.Status.Resize = nil

	p.Namespace, p.Name = cmp.Or(p.Namespace, old.Namespace), cmp.Or(p.Name, old.Name)
	if isSameSpec(*old, *p) { // as in an Update, which begins with the stored pod
		*p = p.WithSize(r.Written)
	}

	if err := admitPod(tx, key, &written, p); err != nil {
		return err
	}

	if isSameSpec(written, *p) {
		*p = p.WithSize(*r.present())
		p.Status.Resize = r
	}

	return nil
}

func isSameSpec(a, b Pod) bool {
	a.Gates = b.Gates
	return bytes.Equal(encodeTree(keepWrittenPart(a)), encodeTree(keepWrittenPart(b)))
}

func (v *validator) checkRestartOnResize(path string, resources []string, restart Restart) {
	for i, name := range resources {
		if !slices.Contains(resizable, name) || slices.Contains(resources[:i], name) {
			v.Addf(indexPath(path, i), `is %.80q; must be "cpu" or "memory", and unique`, name)
		}
	}

	if len(resources) > 0 && restart == Never {
		v.Add(path, "must ask for no restart in a pod whose restart policy is Never")
	}
}

// readResizePolicy follows the reading of the pod's restartPolicy.
func (r containerReader) readResizePolicy() {
	var restarts []string
	read := func(o jsonObject) {
		var named []string
		for _, policy := range o.takeObjects("resizePolicy") {
			policy.requireFields("resourceName", "restartPolicy")
			name := takeOneOf(policy, "resourceName", resizable...)
			if slices.Contains(named, name) {
				o.r.Addf(policy.pathOf("resourceName"), "is %q again; must be unique", name)
			} else if takeOneOf(policy, "restartPolicy", "NotRequired", "RestartContainer") == "RestartContainer" {
				restarts = append(restarts, name)
			}

			named = append(named, name)
		}

		if len(restarts) > 0 && r.pod.Restart == Never {
			o.r.Add(o.pathOf("resizePolicy"), "must be 'NotRequired' when pod `restartPolicy` is 'Never'")
		}
	}

	if r.object.readLearntFields(read, "resizePolicy") {
		r.into.RestartOnResize = restarts
	}
}

func exportResizePolicy(restarts []string) (policies []sparse) {
	for _, name := range restarts {
		policies = append(policies, sparse{"resourceName": name, "restartPolicy": "RestartContainer"})
	}
	return policies
}
