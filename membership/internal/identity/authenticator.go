package identity

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/internal/chans"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// SignatureLen is the number of bytes that signing adds to a member's own message.
const SignatureLen = ed25519.SignatureSize

const (
	maxKnown              = 40_000          // boots with a verified proof
	maxPendingBoots       = 1024            // boots whose proof has not arrived
	maxPushPullProofBytes = 4 << 20         // proofs beyond this are requested individually
	maxGossipedProof      = 1000            // bytes; a gossiped proof must fit in a packet
	minSignatureCache     = 4096            // verified signatures per generation of the cache
	unusedEntryTTL        = time.Minute     // for the proofs of unknown boots, and for silent pending boots
	renewInterval         = time.Minute     // between checks of our own certificate
	firstRequestBackoff   = time.Second / 4 // between requests for a proof; doubles up to renewInterval
)

// Hooks connect an Authenticator to its member. They may be called from any goroutine that calls the Authenticator.
type Hooks struct {
	CountDrop func(packet.DropReason, error) // counts rejected input
	// alive: up now, or until very recently.
	LookupBoot func(wire string) (known, alive bool)
	// Gossips a message, replacing one with the same name.
	Broadcast func(name string, message []byte)
	// Passes an announcement to memberlist again.
	Redeliver func(packet []byte)
	// Calls f with each member's Proof.
	RequestProofs func(whom map[string]netip.AddrPort, f func(name string, proof []byte))
}

// Authenticator signs this boot's messages and verifies those of other boots. A nil Authenticator stands for a cluster
// without TLS: it signs nothing and accepts everything. Its methods are safe for concurrent use; only Run and the
// handshakes wait for the network.
type Authenticator struct {
	cluster, wire string
	tls, server   *tls.Config
	key           ed25519.PrivateKey
	hooks         Hooks
	pendingAdded  chan struct{} // wakes Run

	mu                       sync.Mutex
	proof                    []byte // our own
	leaf                     []byte // the certificate in proof
	certCheckedAt            time.Time
	proofSeq                 uint64 // sequence number of proof
	known                    map[string]*verifiedBoot
	pending                  map[string]*pendingBoot
	verified, verifiedBefore map[[sha256.Size]byte]struct{} // two generations of the signature cache
}

type verifiedBoot struct {
	key      ed25519.PublicKey
	proof    []byte
	proofSeq uint64
	since    time.Time
	meta     []byte // the latest announced meta
}

// pendingBoot is a boot whose announcement arrived before its proof.
type pendingBoot struct {
	addr         netip.AddrPort
	announcement []byte
	heardAt      time.Time
	requestAt    time.Time // earliest time of the next request for the proof
	backoff      retry.Backoff
	proven       bool // the proof has arrived, and the announcement is being redelivered
}

// NewAuthenticator generates the boot's key and proof. It returns nil if cfg is nil.
func NewAuthenticator(cfg *tls.Config, cluster, wire string, hooks Hooks) (*Authenticator, error) {
	if cfg == nil {
		return nil, nil
	}

	_, key, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return nil, err
	}

	r := &Authenticator{
		cluster:       cluster,
		wire:          wire,
		tls:           cfg,
		server:        certs.Mutual(cfg),
		key:           key,
		hooks:         hooks,
		pendingAdded:  make(chan struct{}, 1),
		certCheckedAt: time.Now(),
		known:         map[string]*verifiedBoot{},
		pending:       map[string]*pendingBoot{},
		verified:      map[[sha256.Size]byte]struct{}{},
	}
	if _, err := r.renewProof(); err != nil {
		return nil, err
	}

	r.known[wire] = &verifiedBoot{key: key.Public().(ed25519.PublicKey), since: time.Now()}
	return r, nil
}

// currentCertificate returns the certificate that we would present now.
func (r *Authenticator) currentCertificate() (*tls.Certificate, error) {
	c, err := certs.Dialling(r.tls, nil, "")
	switch {
	case err != nil:
		return nil, err
	case c.GetClientCertificate != nil:
		return c.GetClientCertificate(&tls.CertificateRequestInfo{
			Version:          tls.VersionTLS13,
			SignatureSchemes: signatureSchemes,
		})
	case len(c.Certificates) == 0:
		return nil, errors.New("membership: there is no certificate")
	}

	return &c.Certificates[0], nil
}

var signatureSchemes = []tls.SignatureScheme{
	tls.Ed25519, tls.ECDSAWithP256AndSHA256, tls.ECDSAWithP384AndSHA384, tls.ECDSAWithP521AndSHA512, tls.PSSWithSHA256,
}

// renewProof creates a new proof if our certificate has changed, and reports whether it did.
func (r *Authenticator) renewProof() (bool, error) {
	cert, err := r.currentCertificate()
	if err != nil {
		return false, err
	}

	r.mu.Lock()
	same := len(cert.Certificate) > 0 && bytes.Equal(cert.Certificate[0], r.leaf)
	if !same {
		r.proofSeq++
	}

	number := r.proofSeq
	r.mu.Unlock()
	if same {
		return false, nil
	}

	proof, err := createProof(cert, r.cluster, r.wire, r.key.Public().(ed25519.PublicKey), number)
	if err != nil {
		return false, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if number != r.proofSeq { // another goroutine has made a later one
		return false, nil
	}

	r.proof, r.leaf = proof, cert.Certificate[0]
	return true, nil
}

// FollowCertificate gossips a new proof if our certificate has changed.
func (r *Authenticator) FollowCertificate() {
	if renewed, err := r.renewProof(); err != nil {
		r.hooks.CountDrop(packet.BadIdentity, err) // the old proof stays in use
	} else if renewed {
		r.gossipProof(r.wire, r.Proof())
	}
}

// Run requests missing proofs and renews our own, until ctx ends.
func (r *Authenticator) Run(ctx context.Context, gossipInterval time.Duration) {
	for r != nil && retry.Sleep(ctx, gossipInterval) {
		r.renewAndPrune(time.Now())
		if members := r.dueProofRequests(time.Now()); members != nil {
			r.hooks.RequestProofs(members, func(_ string, proof []byte) { r.FilterMessage(proof) })
		}

		r.awaitWork(ctx)
	}
}

// awaitWork returns once a proof is missing, the certificate is due for a check, or ctx has ended.
func (r *Authenticator) awaitWork(ctx context.Context) {
	r.mu.Lock()
	hasPending, checkAt := len(r.pending) > 0, r.certCheckedAt.Add(renewInterval)
	r.mu.Unlock()

	if hasPending {
		return
	}

	select {
	case <-r.pendingAdded:
	case <-time.After(time.Until(checkAt)):
	case <-ctx.Done():
	}
}

// renewAndPrune checks our certificate once a minute, and drops the proofs of boots that are no longer in the view.
func (r *Authenticator) renewAndPrune(now time.Time) {
	r.mu.Lock()
	due := now.Sub(r.certCheckedAt) >= renewInterval
	r.mu.Unlock()

	if !due {
		return
	}

	r.FollowCertificate()
	r.mu.Lock()

	r.certCheckedAt = now
	var old []string
	for w, b := range r.known {
		if w != r.wire && now.Sub(b.since) > unusedEntryTTL {
			old = append(old, w)
		}
	}
	r.mu.Unlock()

	old = slices.DeleteFunc(old, func(wire string) bool { known, _ := r.hooks.LookupBoot(wire); return known })
	r.mu.Lock()
	for _, w := range old {
		delete(r.known, w)
	}
	r.mu.Unlock()
}

// acceptProof stores a proof, and reports whether it was valid and new. It redelivers an announcement that waited for
// it.
func (r *Authenticator) acceptProof(wire string, proof []byte) bool {
	if wire == r.wire {
		return false
	}

	now := time.Now()
	r.mu.Lock()
	old := r.known[wire]
	full := old == nil && len(r.known) >= maxKnown
	r.mu.Unlock()

	if full || old != nil && bytes.Equal(old.proof, proof) {
		return false
	}

	cfg, err := certs.Dialling(r.tls, nil, memberNameOf(wire))
	if err != nil {
		r.hooks.CountDrop(packet.BadIdentity, err)
		return false
	}

	key, nth, err := verifyProof(cfg, r.cluster, wire, proof)
	if err != nil {
		if !r.isOutdated(err) {
			r.hooks.CountDrop(packet.BadIdentity, err)
		}
		return false
	}

	r.mu.Lock()
	old = r.known[wire]
	if old != nil && (!old.key.Equal(key) || nth <= old.proofSeq) {
		r.mu.Unlock()
		return false // a boot has one key; its certificate may be renewed
	}

	b := &verifiedBoot{key: key, proof: bytes.Clone(proof), proofSeq: nth, since: now}
	if old != nil {
		b.meta = old.meta
	}

	r.known[wire] = b
	var waits []byte
	if d := r.pending[wire]; d != nil && !d.proven {
		d.proven, d.heardAt, waits = true, now, d.announcement
	}
	r.mu.Unlock()

	if waits != nil {
		r.hooks.Redeliver(waits)
	}

	return true
}

// isOutdated reports whether a proof was refused because its certificate has expired, or its secret was withdrawn.
// Members relay such proofs, which were valid when they arrived. That is not counted; we ask the owner instead.
func (r *Authenticator) isOutdated(err error) bool {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok {
		return invalid.Reason == x509.Expired
	}
	return certs.HasSecret(r.tls) && errors.As(err, new(x509.UnknownAuthorityError))
}

// dueProofRequests returns the addresses, by name, of the pending members whose proof should be requested now.
func (r *Authenticator) dueProofRequests(now time.Time) map[string]netip.AddrPort {
	r.mu.Lock()
	defer r.mu.Unlock()

	var all map[string]netip.AddrPort
	for w, d := range r.pending {
		switch {
		case now.Sub(d.heardAt) > unusedEntryTTL:
			delete(r.pending, w)
		case d.proven || now.Before(d.requestAt):
		case d.backoff.First == 0: // just announced: its proof may be in flight
			d.backoff = retry.Backoff{First: firstRequestBackoff, Max: renewInterval}
		default:
			d.requestAt = now.Add(d.backoff.Next())
			if all == nil {
				all = map[string]netip.AddrPort{}
			}
			all[memberNameOf(w)] = d.addr
		}
	}

	return all
}

// RedeliveriesDone reports whether every announcement whose proof has arrived has been verified again.
func (r *Authenticator) RedeliveriesDone(now time.Time) bool {
	if r == nil {
		return true
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	for _, d := range r.pending {
		if d.proven && now.Sub(d.heardAt) < time.Second {
			return false
		}
	}

	return true
}

func (r *Authenticator) signWithBootKey(text []byte) []byte { return ed25519.Sign(r.key, text) }

// isSignedBy reports whether sig is the boot's signature of text. It is false while the boot's proof is missing.
func (r *Authenticator) isSignedBy(by string, text, sig []byte) bool {
	_, ok := r.verifySignature(by, text, sig)
	return ok
}

// verifySignature also reports whether the boot's proof is known. It counts invalid signatures.
func (r *Authenticator) verifySignature(by string, text, sig []byte) (known, ok bool) {
	id := sha256.Sum256(slices.Concat([]byte(by), []byte{0}, sig, text))
	r.mu.Lock()
	b := r.known[by]

	_, cached := r.verified[id]
	if !cached {
		_, cached = r.verifiedBefore[id]
	}
	r.mu.Unlock()

	if b == nil {
		return false, false
	}

	if !cached && !ed25519.Verify(b.key, text, sig) {
		r.hooks.CountDrop(packet.BadIdentity, errors.New("invalid signature for "+by))
		return true, false
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.verified) >= max(minSignatureCache, len(r.known)) {
		r.verified, r.verifiedBefore = map[[sha256.Size]byte]struct{}{}, r.verified
	}

	r.verified[id] = struct{}{}
	return true, true
}

// SignAnnouncement appends to meta a signature of our address and meta.
func (r *Authenticator) SignAnnouncement(addr netip.AddrPort, meta []byte) []byte {
	if r == nil {
		return meta
	}
	return append(meta, r.signWithBootKey(announcementSigningInput(addr, meta))...)
}

// announcementSigningInput starts with a zero byte, which no message type uses.
func announcementSigningInput(addr netip.AddrPort, meta []byte) []byte {
	return append([]byte("\x00"+addr.String()+"\x00"), meta...)
}

// VerifyAnnouncement reports, without blocking, whether an alive message is signed by its boot. vsn holds memberlist's
// six protocol versions. If the proof is missing, it returns false and redelivers the message when the proof arrives.
func (r *Authenticator) VerifyAnnouncement(wire string, ip []byte, port uint16, meta []byte, vsn [6]byte) bool {
	if r == nil {
		return true
	}

	if len(meta) < metaLen+SignatureLen {
		r.hooks.CountDrop(packet.BadIdentity, errors.New("unsigned announcement for "+wire))
		return false
	}

	a, _ := netip.AddrFromSlice(ip)
	addr := netip.AddrPortFrom(a.Unmap(), port)
	signedMeta, sig := meta[:len(meta)-SignatureLen], meta[len(meta)-SignatureLen:]
	known, ok := r.verifySignature(wire, announcementSigningInput(addr, signedMeta), sig)
	r.mu.Lock()
	defer r.mu.Unlock()

	if ok {
		delete(r.pending, wire)
		// Generation and revision only grow, so a replayed meta is ignored.
		b := r.known[wire]
		if b != nil && (b.meta == nil || bytes.Compare(signedMeta[genAt:hashAt], b.meta[genAt:hashAt]) > 0) {
			b.meta = bytes.Clone(signedMeta)
		}
	}

	if known {
		return ok
	}

	d := r.pending[wire]
	if d == nil {
		if len(r.pending) >= maxPendingBoots {
			return false
		}
		d = &pendingBoot{}
		r.pending[wire] = d
		chans.Signal(r.pendingAdded)
	}

	d.addr, d.heardAt, d.announcement = addr, time.Now(), packet.EncodeAlive(wire, ip, port, meta, vsn)
	return false
}
