package podtoken

import (
	"context"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/apiserver/internal/pki"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/podfiles"
	"github.com/clusterparts/clusterparts/cluster/runner"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/internal/retry"
)

// heldCertificates are the keys and certificates of one placement of a pod.
type heldCertificates struct {
	request
	wanted []workload.PodCertificate
	file   string // has issued for the next node process, where the pod's Secrets are

	// turn has a value during a call of a server, and while the pod's files are written. It guards the fields below.
	turn    chan struct{}
	issued  []credential
	pending []*pendingKey       // nil where no request is under way
	others  []podfiles.Supplied // the files of the pod's grant
	update  writeFiles          // nil until the pod has its files
	isStale bool                // the files lack a credential
}

type writeFiles = func(context.Context, []podfiles.Supplied) error

func (h *heldCertificates) takeTurn() { h.turn <- struct{}{} }
func (h *heldCertificates) endTurn()  { <-h.turn }

// credential is zero until a certificate has been issued.
type credential struct {
	Key       []byte    `json:"key"` // in PEM, like Chain
	Chain     []byte    `json:"chain"`
	RefreshAt time.Time `json:"refreshAt"`
	NotAfter  time.Time `json:"notAfter"`
	NotBefore time.Time `json:"notBefore,omitzero"`

	obtained time.Time // zero after a restart
}

// isDue is also true for a certificate from a clock that was ahead. That is tried only once a minute, since it may be
// this node's clock that is behind.
func (c credential) isDue(now time.Time) bool {
	isFromFuture := c.NotBefore.Sub(now) > pki.Skew
	return !now.Before(c.RefreshAt) || isFromFuture && now.Sub(c.obtained) >= time.Minute
}

// pendingKey is a key without a certificate. It stays after a refusal, so the node does not ask a signer again before
// the refused request has been deleted.
type pendingKey struct {
	key  crypto.Signer
	stub []byte

	pause   retry.Backoff // between the questions of a refresh
	nextTry time.Time
	logged  string // the last failure of a refresh
}

const (
	certificatesFile = "pod.certificates"
	refreshInterval  = 5 * time.Second
)

var errUnsigned = errors.New("its signer has not answered")

// awaitCertificates is the step before preparePod. A pod that is running makes do with a certificate that has expired.
func (k *keeper) awaitCertificates(ctx context.Context, r *runner.Running) error {
	if len(r.API.Certificates) == 0 {
		return nil
	}
	if _, err := os.Stat(filepath.Join(r.PodStateDir, grantFile)); r.Resumed && err != nil {
		return nil //nolint:nilerr // it was started without the addon
	}

	held, err := k.holdCertificates(r)
	if err != nil {
		return err
	}

	// All requests are made before the first is waited for.
	began, waits := time.Now(), false
	for pause := (retry.Backoff{First: 20 * time.Millisecond, Max: time.Second}); ; waits = true {
		err := k.obtainMissing(ctx, held, r.Resumed, waits)
		if _, isPodsFault := errors.AsType[*refusalError](err); err == nil || isPodsFault {
			return err
		}

		if errors.Is(err, errUnsigned) {
			began = time.Now()
		} else if time.Since(began) > 2*newKeyInterval { // its account may be only just being made
			return err
		}

		if waits && !retry.Sleep(ctx, pause.Next()) {
			return ctx.Err()
		}
	}
}

func (k *keeper) holdCertificates(r *runner.Running) (*heldCertificates, error) {
	if held := k.findCertificates(r); held != nil {
		return held, nil
	}

	dir, err := k.files.SecretDir(r)
	if err != nil {
		return nil, fmt.Errorf("making a directory for its keys: %w", err)
	}

	held := &heldCertificates{
		request: request{Pod: r.Key(), Placement: r.Status.Placement},
		wanted:  r.API.Certificates,
		file:    filepath.Join(dir, certificatesFile),
		turn:    make(chan struct{}, 1),
		pending: make([]*pendingKey, len(r.API.Certificates)),
	}

	saved, _ := os.ReadFile(held.file) // it has not run, or the machine has been restarted
	if json.Unmarshal(saved, &held.issued) != nil || len(held.issued) != len(held.wanted) {
		held.issued = make([]credential, len(held.wanted))
	}

	k.mu.Lock()
	defer k.mu.Unlock()
	k.certificates[r.Key()] = held
	return held, nil
}

// findCertificates returns nil for a pod without any.
func (k *keeper) findCertificates(r *runner.Running) *heldCertificates {
	k.mu.Lock()
	defer k.mu.Unlock()
	if held := k.certificates[r.Key()]; held != nil && held.Placement == r.Status.Placement {
		return held
	}
	return nil
}

// obtainMissing returns the first error, and errUnsigned only if there is no other.
func (k *keeper) obtainMissing(ctx context.Context, held *heldCertificates, mayBeExpired, waits bool) (unsigned error) {
	for i := range held.wanted {
		held.takeTurn()
		var err error
		if c := held.issued[i]; c.Key == nil || !mayBeExpired && time.Now().After(c.NotAfter) {
			err = k.obtainCertificate(ctx, held, i, waits)
		}
		held.endTurn()

		if errors.Is(err, errUnsigned) {
			unsigned = err
		} else if err != nil {
			return err
		}
	}

	return unsigned
}

// refusalError is a signer's last word on a request.
type refusalError struct{ *runner.PodError }

func (e *refusalError) Unwrap() error { return e.PodError }

// obtainCertificate asks once. The caller has the turn.
func (k *keeper) obtainCertificate(ctx context.Context, held *heldCertificates, index int, waits bool) error {
	wanted := held.wanted[index]
	if held.pending[index] == nil {
		key, stub, err := pki.NewStubRequest(wanted.KeyType)
		if err != nil {
			return err
		}

		pause := retry.Backoff{First: time.Second, Max: time.Minute}
		held.pending[index] = &pendingKey{key: key, stub: stub, pause: pause}
	}

	q, pending := held.request, held.pending[index]
	q.Certificate = &certificateRequest{Index: index, Stub: pending.stub, Waits: waits}
	g, err := k.ask(ctx, q)
	switch answer := g.Certificate; {
	case err != nil:
		return err
	case answer == nil, answer.Outcome == "":
		return errUnsigned
	case answer.Outcome != "Issued":
		err := fmt.Errorf("%s has answered the PodCertificateRequest %s with %s: %s",
			wanted.Signer, answer.Name, answer.Outcome, answer.Why)
		return &refusalError{&runner.PodError{Reason: "Certificate" + answer.Outcome, Err: err}}
	}

	issued, err := pending.pairWith(g.Certificate)
	if err != nil {
		return err
	}

	held.issued[index], held.pending[index], held.isStale = issued, nil, true
	if err := held.save(); err != nil {
		k.logger.Warn("a pod's certificates will be requested again after a restart", "pod", held.Pod, "error", err)
	}

	return nil
}

// pairWith encodes the chain anew, so that the pod gets nothing that lies between its blocks.
func (p *pendingKey) pairWith(answer *signerAnswer) (credential, error) {
	chain, err := pki.ParseChain(answer.Chain, p.key.Public())
	if err != nil {
		return credential{}, fmt.Errorf("the chain of the PodCertificateRequest %s %w", answer.Name, err)
	}

	der, err := x509.MarshalPKCS8PrivateKey(p.key)
	if err != nil {
		return credential{}, fmt.Errorf("encoding the key: %w", err)
	}

	c := credential{
		RefreshAt: answer.RefreshAt,
		NotAfter:  chain[0].NotAfter,
		NotBefore: chain[0].NotBefore,
		obtained:  time.Now(),
	}
	c.Key = pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	for _, certificate := range chain {
		c.Chain = append(c.Chain, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: certificate.Raw})...)
	}

	return c, nil
}

// save need not be atomic: without the file, the pod only waits for its signers.
func (h *heldCertificates) save() error {
	data, _ := json.Marshal(h.issued) // the times have come from JSON and X.509
	return os.WriteFile(h.file, data, 0o600)
}

// listFiles returns all that the pod gets. The caller has the turn.
func (h *heldCertificates) listFiles() []podfiles.Supplied {
	files := slices.Clone(h.others)
	for i, wanted := range h.wanted {
		c := h.issued[i]
		contents := map[string][]byte{
			wanted.BundlePath: slices.Concat(c.Key, c.Chain),
			wanted.KeyPath:    c.Key,
			wanted.ChainPath:  c.Chain,
		}
		delete(contents, "")

		for _, name := range slices.Sorted(maps.Keys(contents)) {
			files = append(files, podfiles.Supplied{
				Volume: wanted.Volume, Path: name, Mode: wanted.Mode, Data: contents[name], Private: true,
			})
		}
	}

	return files
}

// supply is to.Supply for the files of a grant, with the certificates added to each write. h may be nil.
func (h *heldCertificates) supply(
	ctx context.Context, to *podfiles.Files, r *runner.Running, files []podfiles.Supplied,
) (writeFiles, error) {
	if h == nil {
		return to.Supply(ctx, r, files)
	}

	h.takeTurn()
	defer h.endTurn()

	h.others = files
	update, err := to.Supply(ctx, r, h.listFiles())
	if err != nil {
		return nil, err
	}

	h.update, h.isStale = update, false
	return func(ctx context.Context, files []podfiles.Supplied) error {
		h.takeTurn()
		defer h.endTurn()
		h.others = files
		return h.update(ctx, h.listFiles())
	}, nil
}

// refreshCertificates goes by the wall clock, as the signers do.
func (k *keeper) refreshCertificates(ctx context.Context) {
	for retry.Sleep(ctx, refreshInterval) {
		k.mu.Lock()
		all := slices.Collect(maps.Values(k.certificates))
		k.mu.Unlock()

		for _, held := range all {
			select {
			case held.turn <- struct{}{}:
				k.refreshDue(ctx, held)
				held.endTurn()
			default: // the pod is starting
			}
		}
	}
}

// refreshDue leaves the pod its old certificate until there is a new one. The caller has the turn.
func (k *keeper) refreshDue(ctx context.Context, held *heldCertificates) {
	if held.update == nil {
		return
	}

	for i, c := range held.issued {
		now := time.Now()
		if pending := held.pending[i]; !c.isDue(now) || pending != nil && now.Before(pending.nextTry) {
			continue
		}

		err := k.obtainCertificate(ctx, held, i, false)
		if pending := held.pending[i]; pending != nil && ctx.Err() == nil {
			pending.nextTry = now.Add(pending.pause.Next())
			k.warnOfRefresh(held, i, err)
		}
	}

	if held.isStale {
		err := held.update(ctx, held.listFiles())
		held.isStale = err != nil
		if err != nil && ctx.Err() == nil {
			k.logger.Warn("a pod's new certificate is not written", "pod", held.Pod, "error", err)
		}
	}
}

// overdueAfter is how long a signer may be silent about a refresh without a warning.
const overdueAfter = 5 * time.Minute

// warnOfRefresh logs each failure once.
func (k *keeper) warnOfRefresh(held *heldCertificates, index int, failure error) {
	c, pending := held.issued[index], held.pending[index]
	isEarly := errors.Is(failure, errUnsigned) && time.Since(c.RefreshAt) < overdueAfter
	if !isEarly && pending.logged != failure.Error() {
		pending.logged = failure.Error()
		k.logger.Warn("a pod's certificate is not refreshed",
			"pod", held.Pod, "signer", held.wanted[index].Signer, "expires", c.NotAfter, "error", failure)
	}
}
