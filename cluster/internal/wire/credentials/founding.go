package credentials

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"sync"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/platform"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
)

// errFounding takes the place of trust.ErrUnknown, which would stop the asker, while the store may still lack the
// tokens that follow from the founding token.
var errFounding = errors.New("the cluster is still being founded")

// notJoined is what a server without credentials and data sends in place of the header of its first TLS record. Merely
// closing would not do: so does a proxy in front of a server that is down.
const notJoined = "EMPTY"

var errNotJoined = errors.New("it has not joined a cluster yet")

// SaveFounding gives a server's directory the authority of a founding token, with which the founders trust each other
// before they have a store.
func SaveFounding(dir string, token trust.Token) error {
	a, err := token.FoundingAuthority()
	if err != nil {
		return err
	}

	if err := saveAuthority(dir, a, nil); err != nil {
		return fmt.Errorf("cluster: saving the authority of the founding token: %w", err)
	}

	return nil
}

// AwaitsOtherFounding reports whether dir has the authority of a founding token whose cluster the server has never
// heard from, and which token does not name. An operator who has given the wrong token first loses nothing by it.
func AwaitsOtherFounding(dir string, token trust.Token) bool {
	a, grants, _ := loadAuthority(dir) // Open reports the error
	if !a.IsFounding() || token.Authority.Equal(trust.PublicKey(a.Key)) {
		return false
	}

	_, hasHeard := grants[a.FoundingToken().ID()]
	return !hasHeard
}

// RemoveFounding undoes [SaveFounding], if that was called.
func RemoveFounding(dir string) error {
	err := platform.Remove(filepath.Join(dir, authorityFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cluster: removing the authority of an earlier founding token: %w", err)
	}

	return nil
}

func (k *Keeper) isFounding() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.authority.IsFounding()
}

// hasStoredAuthority asks only this server's replica, and does not wait for it.
func (r Replica) hasStoredAuthority(ctx context.Context) bool {
	if !r.Store.Stats().Synced {
		return false
	}

	_, err := r.Store.Get(ctx, schema.Authority, raftstore.Local())
	return err == nil
}

// FinishFounding replaces an authority whose key is a founding token by a random one. From then on the token is worth
// no more than any server's token, and can be revoked. FinishFounding returns when ctx ends or a write fails.
func (r Replica) FinishFounding(ctx context.Context) error {
	if err := r.AwaitJoined(ctx); err != nil {
		return err
	}

	for r.isFounding() && retry.Sleep(ctx, r.cfg.Patience/4) {
		if r.Store.Stats().Waiting != "" { // the other founders may be long in coming
			continue
		}
		if _, err := r.Store.Update(ctx, r.replaceFoundingAuthorityTx); err != nil {
			return fmt.Errorf("replacing the CA of the founding token: %w", err)
		}
	}

	<-ctx.Done()
	return nil
}

// replaceFoundingAuthorityTx waits for the keys of all voters. A rotation shuts out a key without a grant, and the
// voters that it would shut out could be the majority that has to admit them again. Once the token is revoked, the keys
// of a majority are enough, since only the rotation enforces the revocation.
func (r Replica) replaceFoundingAuthorityTx(tx *raftstore.Tx) error {
	current, _ := r.snapshot()
	if !current.IsFounding() || len(trust.ReadAuthorityTx(tx).Lineage) != 1 {
		return nil
	}

	grants := trust.ReadGrantsTx(tx)
	var admitted, missing int
	for _, peer := range r.Store.Peers() {
		switch {
		case peer.Learner:
		case grants.HasServer(peer.Name):
			admitted++
		default:
			missing++
		}
	}

	isRevoked := grants[current.FoundingToken().ID()].Revoked
	if missing >= admitted || missing > 0 && !isRevoked {
		return nil
	}

	next, err := trust.NewAuthority(current)
	if err != nil {
		return err
	}

	trust.PutAuthorityTx(tx, next, r.SecretKey, nil)
	return nil
}

// FoundServers returns what a founder has learned from the servers that its store cannot talk to: an address at which
// the cluster exists already, or "", and those of servers that have yet to join one. Callers must not modify the slice.
func (k *Keeper) FoundServers() (clusterAt string, emptyAt []string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.foundAt, k.emptyAt
}

// lookForCluster updates FoundServers on a founder that has no cluster yet. The asker is a copy.
func (r Replica) lookForCluster(ctx context.Context, a asker, founding *trust.Authority, servers []string) {
	a.authority = trust.PublicKey(founding.Key)
	addrs := slices.Compact(slices.Sorted(slices.Values(servers)))
	found, empty := make([]string, len(addrs)), make([]string, len(addrs))

	var handshakes sync.WaitGroup
	for i, addr := range addrs {
		handshakes.Go(func() {
			switch isLater, err := a.hasLaterAuthority(ctx, addr); {
			case isLater:
				found[i] = addr
			case errors.Is(err, errNotJoined):
				empty[i] = addr
			}
		})
	}
	handshakes.Wait()

	r.mu.Lock()
	defer r.mu.Unlock()

	r.foundAt = cmp.Or(r.foundAt, cmp.Or(found...))
	r.emptyAt = slices.DeleteFunc(empty, func(addr string) bool { return addr == "" })
}

// hasLaterAuthority reports whether a server proves a successor of the asker's authority. That needs no quorum.
func (a asker) hasLaterAuthority(ctx context.Context, addr string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, a.patience)
	defer cancel()

	raw, err := a.dial(ctx, addr)
	if err != nil {
		return false, err
	}
	defer raw.Close()
	defer context.AfterFunc(ctx, func() { raw.Close() })()

	c, err := a.proveKey(raw)
	if err != nil {
		return false, err
	}

	issuer := c.ConnectionState().PeerCertificates[1] // verifyServer has seen at least one
	return !a.authority.Equal(issuer.PublicKey), nil
}

// joinLate presents a token for a founder that finds the cluster founded without it. The asker is a copy.
func (r Replica) joinLate(ctx context.Context, a asker, founding *trust.Authority, servers []string) error {
	token := founding.FoundingToken().JoinToken(trust.Server)
	if r.cfg.Token != nil { // the founding token may have been revoked
		token = *r.cfg.Token
	}

	a.authority, a.key, a.needsOne = token.Authority, token.Key, true
	return a.askSome(ctx, servers, r.acceptAnswer)
}
