package membership

import (
	"context"
	"crypto/fips140"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterparts/clusterparts/internal/certs"
	"github.com/clusterparts/clusterparts/membership/internal/packet"
)

// Errors of key rotation: ErrNoKeys for UseKey on a member that has no key, ErrKey if a key is invalid or in the wrong
// state for the step. [Members.JoinError] wraps ErrKey if a seed has other keys.
var (
	ErrNoKeys = errors.New("membership: the cluster is not encrypted")
	ErrKey    = packet.ErrKey
)

// Plaintext returns the key that stands for no encryption, in Config.Keys and in the steps of a key rotation. A member
// without Config.Keys has this key alone. So encryption is turned on, and off, like any rotation:
//
//	on:  AddKey(key), UseKey(key), RemoveKey(Plaintext())
//	off: AddKey(Plaintext()), UseKey(Plaintext()), RemoveKey(key)
//
// Without Config.TLS, any host that reaches the port can join while this key is installed, so beyond loopback the key
// needs Config.Insecure. A member that has a secret key changes its keys only at the request of a holder of a secret
// key. A key never travels in the clear. But without Config.TLS, a cluster's first key goes to any host that has joined
// or intercepts the traffic, and any host can add a first key. To rule that out, use three rolling restarts instead,
// with Config.Keys {Plaintext(), key}, then {key, Plaintext()}, then {key}.
func Plaintext() []byte { return []byte(packet.Plaintext) }

func isPlaintext(key []byte) bool { return string(key) == packet.Plaintext }

// MissingError names the members that block a step of a key rotation or did not confirm it. Such members are either
// unreachable and have not left (call Forget for a member that will not return), or they missed the previous step. The
// step stays in effect on the members that confirmed it; repeat the call to complete it.
type MissingError struct {
	Doing   string
	Members []string // sorted
	Err     error    // their errors, joined; nil if they are down
}

func (e *MissingError) Error() string {
	text := fmt.Sprintf("membership: %s: not confirmed by %s", e.Doing, strings.Join(e.Members, ", "))
	if e.Err != nil {
		text += ": " + e.Err.Error()
	}
	return text
}

// Unwrap returns the members' errors.
func (e *MissingError) Unwrap() error { return e.Err }

// AddKey installs a key of 16, 24 or 32 bytes on all members, for decryption only. AddKey is the first of the three
// steps of a key rotation: UseKey then makes the new key the encryption key, and RemoveKey removes the old key. Each
// step waits until this member has joined, and every member must confirm the step.
//
// Keys are not stored on disk. A member that starts later needs the new key in Config.Keys, and after UseKey as the
// first key. [Plaintext] shows how to turn encryption on and off. With a shared secret ([LoadSecret]), each step fails
// with ErrKey.
//
// Errors: ErrKey, ErrNoKeys, *MissingError, and ctx's error.
func (m *Members) AddKey(ctx context.Context, key []byte) error {
	return m.changeKeys(ctx, "adding a key", nil, packet.AddKey, key)
}

// UseKey makes all members encrypt with a key that all have installed. UseKey returns the same errors as AddKey.
func (m *Members) UseKey(ctx context.Context, key []byte) error {
	return m.changeKeys(ctx, "using a key", []packet.KeyOp{packet.CheckInstalled}, packet.UseKey, key)
}

// RemoveKey removes a key from all members, provided that no member encrypts with it. RemoveKey returns the same errors
// as AddKey.
func (m *Members) RemoveKey(ctx context.Context, key []byte) error {
	return m.changeKeys(ctx, "removing a key", []packet.KeyOp{packet.CheckNotPrimary}, packet.RemoveKey, key)
}

var errFIPSOnly = fmt.Errorf("without encrypted gossip a key travels under X25519, which GODEBUG=fips140=only "+
	"forbids; start the members with Config.Keys, or use fips140=on: %w", errors.ErrUnsupported)

// changeKeys runs each check and then op on all members. It stops at the first step that some member does not confirm.
func (m *Members) changeKeys(
	ctx context.Context, doing string, checks []packet.KeyOp, op packet.KeyOp, key []byte,
) error {
	if certs.HasSecret(m.cfg.TLS) {
		return fmt.Errorf("membership: %s: %w", doing, errKeysFromSecret)
	}
	if op == packet.UseKey && !isPlaintext(key) && !m.cfg.keys.Decrypts() {
		return fmt.Errorf("membership: %s: %w", doing, ErrNoKeys)
	}

	if err := packet.CheckKey(key); err != nil {
		return fmt.Errorf("membership: %s: %w", doing, err)
	}
	if err := m.checkKeyStep(op, key); err != nil { // before any other member has taken the step
		return fmt.Errorf("membership: %s: %w", doing, err)
	}
	if err := m.WaitReady(ctx, 1); err != nil { // before joining, only this member would be asked
		return fmt.Errorf("membership: %s: %w", doing, err)
	}

	if m.chooseKeyMethod(op, key) == methodSecretKeyOp && fips140.Enforced() {
		return fmt.Errorf("membership: %s: %w", doing, errFIPSOnly)
	}

	for _, step := range append(checks, op) {
		missing, why := m.downNames(), error(nil)
		if len(missing) == 0 {
			req := rpcRequest{m.chooseKeyMethod(op, key), m.ownWireName(), append([]byte{byte(step)}, key...)}
			m.callMembers(ctx, m.upAddrs(), req, func(name string, _ []byte, err error) bool {
				if err != nil {
					missing, why = append(missing, name), errors.Join(why, err)
				}
				return true
			})
		}

		if err := ctx.Err(); err != nil {
			return fmt.Errorf("membership: %s: %w", doing, err)
		}

		slices.Sort(missing)
		if len(missing) > 0 {
			return &MissingError{doing, missing, why}
		}
	}

	return nil
}

// checkKeyStep rejects a step that would open this member's port to anybody.
func (m *Members) checkKeyStep(op packet.KeyOp, key []byte) error {
	if op != packet.AddKey || !isPlaintext(key) {
		return nil
	}
	if err := m.checkPlaintextAllowed(); err != nil {
		return fmt.Errorf("%w: %w", ErrKey, err)
	}
	return nil
}

// chooseKeyMethod returns how a step travels. It is encrypted with a key that we hold, which proves our right to it,
// unless members may lack that key because the step itself adds or removes it.
func (m *Members) chooseKeyMethod(op packet.KeyOp, key []byte) rpcMethod {
	if ring := m.cfg.keys; !ring.Decrypts() || !ring.Encrypts() && op != packet.UseKey && ring.SealsWith(key) {
		return methodSecretKeyOp
	}
	return methodKeyOp
}

// downNames lists the members that are down and may return.
func (m *Members) downNames() (names []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for name, x := range m.view.members {
		if !x.State.Up() && x.State != Left {
			names = append(names, name)
		}
	}
	return names
}

// handleKeyRequest applies a key operation to the local keyring.
func (m *Members) handleKeyRequest(req rpcRequest) error {
	if len(req.body) < 1 {
		return errMalformedMessage
	}
	if certs.HasSecret(m.cfg.TLS) {
		return errKeysFromSecret
	}

	op, key := packet.KeyOp(req.body[0]), req.body[1:]
	if err := m.checkKeyStep(op, key); err != nil {
		return err
	}

	if req.method == methodSecretKeyOp {
		return m.cfg.keys.ApplyUntrusted(op, key)
	}
	return m.cfg.keys.Apply(op, key)
}
