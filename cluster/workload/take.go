package workload

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// ErrNoPod means that a set has no ready pod for [Table.Take]. The error's text says why.
var ErrNoPod = errors.New("workload: no pod is ready to be taken")

// TakeOptions say which pod [Table.Take] takes, and what becomes of the pod. The zero value is valid.
type TakeOptions struct {
	// ID makes the call safe to repeat. All calls for one set with the same ID return the same pod, as it is by then,
	// whatever their other options are. The ID is free again once its pod is being deleted, or has finished
	// without KeepFiles. An ID is text of at most 253 bytes. Default: each call takes another pod.
	ID string
	// NoWait returns ErrNoPod at once if no pod is ready. Default: Take waits until its context ends.
	NoWait bool
	// Selector must match the labels of the pod, and NodeSelector those of the pod's node. Default: any pod.
	Selector     *clusterparts.Selector
	NodeSelector clusterparts.Labels
	// AvoidNodes names nodes whose pods are not taken, such as one that has just failed to answer. Default: none.
	AvoidNodes []string
	// Spread prefers the node that has the fewest of the set's taken pods. Default: the node that has the most, so
	// that other nodes can be drained.
	Spread bool

	// TTL sets Pod.Expires, from the moment of the take by the caller's clock: 1 ms to 100 years. Default: no expiry.
	TTL time.Duration
	// Protected sets Pod.Protected.
	Protected bool
	// StayOnNode sets Pod.StayOnNode, so the pod waits for a silent node, as one with KeepFiles does anyway. Default:
	// as in the set's template.
	StayOnNode bool
	// SaveAtExpiry sets Pod.SaveAtExpiry. The set's template needs KeepFiles.
	SaveAtExpiry bool
	// Labels and Annotations are added to those of the pod, and replace any with the same keys.
	Labels      clusterparts.Labels
	Annotations map[string]string
	// Owner sets Pod.Owner, so the pod is deleted when that key of the store does not exist. Default: none.
	Owner string
}

const (
	maxTakeIDBytes = 253
	// txPatience bounds how long TakeTx, which has no context, may wait for the store.
	txPatience = 30 * time.Second
)

// Take takes a ready pod out of a row's Deployment, and returns the pod. No pod is given to two callers. The set makes
// another pod, and leaves the taken one alone, even when the set is deleted. The pod runs until it is deleted, expires,
// is evicted or loses its node, and never moves. Its row is what [Pod.WithoutSet] describes, with Status.Taken and
// [LabelTakenFrom]. With Pod.KeepFiles it outlives an eviction and waits for its node.
//
// Take prefers a node that is Up and neither cordoned nor drained, and then the newest template. It takes from a
// node that it knows to be drained only with Protected. While Take waits, a set with a [Pool] starts one more pod. The
// only write option that is allowed is raftstore.If.
//
// The first call for a set begins to watch the set's pods and the nodes. The watches end with the store, or after a
// minute or two without a call.
//
// Errors: ErrNoPod, joined with the error of ctx after a wait; raftstore.ErrNotFound if the row does not exist or is
// deleted meanwhile; *clusterparts.FieldError for invalid options, and if the row is not a valid Deployment; the errors
// of the store. After raftstore.ErrUnknownOutcome a pod may have been taken: repeat the call with its ID.
//
//go:noinline
func (t *Table[T]) Take(
	ctx context.Context, key string, opts TakeOptions, writeOpts ...raftstore.WriteOption,
) (Pod, error) {
	return takePod(ctx, t.owned, key, opts, writeOpts)
}

// TakeTx is Take in a transaction, and never waits for a pod. The pod is the caller's only once the transaction has
// committed, and each run of the transaction's function may get another pod. TakeTx may wait for its watches to
// catch up with the store, for at most 30 s, even if the transaction's context has ended.
//
//go:noinline
func (t *Table[T]) TakeTx(tx *raftstore.Tx, key string, opts TakeOptions) (Pod, error) {
	return takePodTx(tx, t.owned, key, opts)
}

// Taken returns the pods that were taken from a row and are neither finished nor being deleted, sorted by key. The row
// need not exist any more. A finished pod with KeepFiles is among them. Taken reads as much as [Table.Pods].
//
//go:noinline
func (t *Table[T]) Taken(ctx context.Context, key string) ([]Pod, error) {
	return t.owned.readTakenPods(ctx, key)
}

func (t *ownedRows) readTakenPods(ctx context.Context, key string) ([]Pod, error) {
	return t.readPodsWhere(ctx, key, func(p *Pod) bool { return p.isTakenFrom(t.prefix + key) })
}

func (o *TakeOptions) validate(key string) error {
	v := newValidator("TakeOptions", key)
	if len(o.ID) > maxTakeIDBytes || !utf8.ValidString(o.ID) || strings.ContainsFunc(o.ID, unicode.IsControl) {
		v.Addf("ID", "must be at most %d bytes of UTF-8 without control characters", maxTakeIDBytes)
	}

	v.checkDuration("TTL", o.TTL)
	v.checkUnits(nil, durations{"TTL": o.TTL})
	v.checkOwner("Owner", o.Owner)
	if err := o.NodeSelector.Validate(); err != nil {
		v.Add("NodeSelector", err.Error())
	}

	if err := o.Labels.Validate(); err != nil {
		v.Add("Labels", err.Error())
	}
	for _, label := range [...]string{LabelSet, LabelTakenFrom, LabelPod} {
		if _, has := o.Labels[label]; has {
			v.Add("Labels", "must not have "+label+", which the cluster sets")
		}
	}

	v.checkSize("Annotations", o.Annotations, maxPodBytes)
	for _, name := range slices.Sorted(maps.Keys(o.Annotations)) {
		v.Check("Annotations", manifest.LabelKey(name))
	}

	return v.Err()
}

// taker is one call of Take or TakeTx.
type taker struct {
	rows       *ownedRows
	key, owner string // of the set's row: in its table, and in the store
	opts       TakeOptions
	call       string // random; it names the demand, and stands in for a missing ID

	stock   *stock // nil until the set is known to exist
	source  *sourceSet
	request podRequest

	demandedAt time.Time // when the demand was last written
	mayDemand  bool      // the store may have the demand
}

func newTaker(rows *ownedRows, key string, opts TakeOptions) (*taker, error) {
	if err := opts.validate(key); err != nil {
		return nil, err
	}

	t := &taker{rows: rows, key: key, owner: rows.prefix + key, opts: opts, call: rand.Text()}
	t.request = podRequest{opts: &t.opts, wake: make(chan struct{}, 1)}
	return t, nil
}

func (t *taker) takeID() string { return cmp.Or(t.opts.ID, t.call) }

func takePodTx(tx *raftstore.Tx, rows *ownedRows, key string, opts TakeOptions) (Pod, error) {
	if tx == nil {
		return Pod{}, fieldError("TakeTx", key, "tx", "is nil")
	}

	t, err := newTaker(rows, key, opts)
	if err != nil {
		return Pod{}, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), txPatience)
	defer cancel()

	pod, err := t.tryTx(ctx, tx)
	defer t.leaveStock(pod, podDoubtful)

	switch {
	case err != nil:
		return Pod{}, err
	case pod == nil:
		return Pod{}, t.explainLack()
	}
	return *pod, nil
}

func takePod(
	ctx context.Context, rows *ownedRows, key string, opts TakeOptions, writeOpts []raftstore.WriteOption,
) (Pod, error) {
	t, err := newTaker(rows, key, opts)
	if err != nil {
		return Pod{}, err
	}

	pod, err := t.takeOrWait(ctx, writeOpts)
	t.leaveStock(pod, podTaken)
	if err != nil {
		t.withdrawDemand(ctx)
		return Pod{}, err
	}

	return *pod, nil
}

func (t *taker) takeOrWait(ctx context.Context, writeOpts []raftstore.WriteOption) (*Pod, error) {
	for {
		pod, err := t.commitAttempt(ctx, writeOpts)
		switch {
		case pod != nil:
			return pod, nil
		case err == nil && t.opts.NoWait:
			return nil, t.explainLack()
		case err == nil:
			err = t.stock.awaitPod(ctx, &t.request, demandRenewal)
		}

		hasWaited := t.request.isQueued || t.mayDemand
		if err != nil && hasWaited && ctx.Err() != nil && !errors.Is(err, raftstore.ErrUnknownOutcome) {
			return nil, fmt.Errorf("%w: %w", t.explainLack(), err)
		}
		if err != nil {
			return nil, err
		}
	}
}

// commitAttempt takes a pod, or states the caller's demand and returns nil. A write whose outcome is unknown is
// repeated with the same pod, whose row shows whether the write was applied, and admits only one of the two writes.
func (t *taker) commitAttempt(ctx context.Context, writeOpts []raftstore.WriteOption) (*Pod, error) {
	var doubt error // of a write that may have taken a pod
	for try := 0; ; try++ {
		var pod *Pod
		var isBlind, demands bool
		_, err := t.rows.store.Update(ctx, func(tx *raftstore.Tx) (err error) {
			pod = nil
			if try == 0 {
				pod = t.tryBlindTx(ctx, tx)
			}

			isBlind = pod != nil
			if !isBlind {
				pod, err = t.tryTx(ctx, tx)
			}

			demands = err == nil && t.writeDemandTx(tx, pod != nil)
			return err
		}, writeOpts...)

		if err == nil {
			if demands {
				t.demandedAt = time.Now()
			}
			return pod, nil
		}

		if isBlind && errors.Is(err, raftstore.ErrConflict) {
			continue
		}
		if !errors.Is(err, raftstore.ErrUnknownOutcome) || errors.Is(err, raftstore.ErrDiskFull) {
			return nil, errors.Join(err, doubt)
		}
		if pod != nil {
			doubt = err
		}
		if !retry.Sleep(ctx, retry.Delay(time.Millisecond, time.Second, try)) {
			return nil, errors.Join(ctx.Err(), doubt)
		}
	}
}

// tryTx returns the pod that has the caller's ID, or takes one. It returns nil if there is none.
func (t *taker) tryTx(ctx context.Context, tx *raftstore.Tx) (*Pod, error) {
	if pod, err := t.findRecordedTx(tx); pod != nil || err != nil {
		return pod, err
	}
	if err := t.readSourceTx(ctx, tx); err != nil {
		return nil, fmt.Errorf("workload: taking a pod from %s: %w", t.key, err)
	}

	search := podSearch{created: t.source.created}
	for {
		candidate := t.stock.reservePod(&t.request, &search)
		switch {
		case candidate == "" && search.isThorough:
			return nil, nil
		case candidate == "":
			if err := t.stock.catchUp(ctx, tx.Revision()); err != nil {
				return nil, fmt.Errorf("workload: reading the pods of %s: %w", t.key, err)
			}
			search.isThorough = true
			continue
		}

		if pod, err := t.claimTx(tx, candidate); pod != nil || err != nil {
			return pod, err
		}
		t.stock.rejectPod(&t.request, &search)
	}
}

// sourceSet is what takers need to know of one version of a set's row.
type sourceSet struct {
	created, version raftstore.Revision
	pool             *Pool
	hasManifest      bool
}

// readSourceTx checks the set's row, and opens the set's stock.
func (t *taker) readSourceTx(ctx context.Context, tx *raftstore.Tx) error {
	row, err := tx.Get(t.owner)
	if err != nil {
		return err
	}

	if t.stock == nil {
		t.stock = acquireStock(t.rows, t.key, true)
	}

	source := t.stock.source.Load()
	if source == nil || source.version != row.Mod || row.Mod == 0 { // 0: the transaction has written the row
		set, err := t.rows.decode(t.key, row.Value)
		if err != nil {
			return err
		}
		if kind := set.effectiveKind(); kind != Deployment {
			return fieldError(string(kind), t.key, "kind", "must be Deployment for its pods to be taken")
		}

		if err := t.replaceRestoredPods(ctx, tx); err != nil {
			return fmt.Errorf("replacing the pods from before a restore: %w", err)
		}

		source = &sourceSet{created: row.Create, version: row.Mod, pool: set.Pool, hasManifest: set.Manifest != nil}
		t.stock.source.Store(source)
	}

	t.source = source
	return t.stock.awaitLoaded(ctx)
}

var errNotOnOffer = errors.New("workload: the pod cannot be taken")

// claimTx takes one pod. It returns nil if the pod is no longer what the stock has seen.
func (t *taker) claimTx(tx *raftstore.Tx, key string) (pod *Pod, err error) {
	err = t.rows.pods.UpdateTx(tx, key, func(p *Pod) error {
		pod = p
		if t.isOwnPod(p) { // by a write whose answer was lost
			return nil
		}
		if !t.wantsPod(p) {
			return errNotOnOffer
		}
		return t.handOverTx(tx, p)
	})

	_, isDamaged := errors.AsType[*table.DecodeError](err)
	switch {
	case isDamaged, errors.Is(err, errNotOnOffer):
		return nil, nil
	case err != nil:
		return nil, ignoreNotFound(err)
	}

	t.recordTakeTx(tx, key)
	return pod, nil
}

func (t *taker) recordTakeTx(tx *raftstore.Tx, key string) {
	if t.opts.ID != "" {
		tx.Put(takeRecordKey(t.owner, t.opts.ID), []byte(key))
	}
	if !t.stock.hasUniqueNames(t.source.created) {
		tx.Put(takenFromKey(t.owner), nil)
	}
}

func (t *taker) wantsPod(p *Pod) bool {
	return p.isOnOffer(t.owner) && t.opts.selectsPod(p.Labels) && isOfRow(p.Origin.Created, t.source.created)
}

func (t *taker) isOwnPod(p *Pod) bool {
	return p.isTakenFrom(t.owner) && p.Status.Taken.ID == t.takeID()
}

// isOfRow compares a pod's Origin.Created with that of its set's row, which is 0 if the transaction has put the row.
func isOfRow(pod, row raftstore.Revision) bool { return row == 0 || pod == row }

func (o *TakeOptions) selectsPod(labels clusterparts.Labels) bool {
	return o.Selector == nil || o.Selector.Matches(labels)
}

// handOverTx turns a pod of the set into the caller's.
func (t *taker) handOverTx(tx *raftstore.Tx, p *Pod) error {
	if !t.source.hasManifest { // this saves reading the revision, which has nothing to add
		*p = p.WithoutSet()
	} else if err := p.leaveSetTx(tx); err != nil {
		return err
	}

	now := time.Now().UTC()
	p.Status.Taken = &Taken{Set: t.owner, ID: t.takeID(), Time: now}
	p.Labels = withEntry(p.Labels, LabelTakenFrom, shortenSetName(path.Base(t.key)))
	p.Adoptable, p.SurvivesSet = false, false
	p.Owner, p.Protected = t.opts.Owner, t.opts.Protected
	if t.opts.TTL > 0 {
		p.Expires = now.Add(t.opts.TTL)
	}

	p.StayOnNode = p.StayOnNode || t.opts.StayOnNode
	p.SaveAtExpiry = t.opts.SaveAtExpiry
	if len(t.opts.Labels)+len(t.opts.Annotations) == 0 && !p.SaveAtExpiry {
		return nil
	}

	p.Labels = addEntries(p.Labels, t.opts.Labels)
	p.Annotations = addEntries(p.Annotations, t.opts.Annotations)

	v := newValidator("Pod", p.Key())
	v.checkSize("", p, maxPodBytes)
	v.checkLifetime("", p, false)
	return v.Err()
}

// addEntries modifies m, unless m is nil.
func addEntries(m, more map[string]string) map[string]string {
	if m == nil {
		return maps.Clone(more)
	}
	maps.Copy(m, more)
	return m
}

// leaveStock ends the call. pod may be nil; otherwise the stock gives it the state.
func (t *taker) leaveStock(pod *Pod, state stockState) {
	if t.stock != nil {
		t.stock.endRequest(&t.request, pod, state)
		t.stock.release()
	}
}

func (t *taker) explainLack() error {
	return fmt.Errorf("%w from %s (%s)", ErrNoPod, t.key, t.stock.describeLack(t.source.pool, &t.opts))
}
