package credentials

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"errors"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/cluster/state"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// SecureWorker makes the server's side of a worker's handshake, and returns the ID of the key that the worker has
// proved. The caller looks it up in the store. After a restore that may not have its revocation back yet, which is an
// error here.
func (r Replica) SecureWorker(raw net.Conn) (_ net.Conn, keyID string, _ error) {
	c, key, err := r.proveAuthority(raw)
	keyID = trust.KeyID(key)
	if err == nil && r.isRevoked(keyID) {
		if !r.Store.Stats().Synced {
			return c, keyID, trust.ErrRevoked
		}
		_, err = r.Store.Get(context.Background(), schema.Grants+keyID, raftstore.Local())
	}
	return c, keyID, err
}

func (k *Keeper) isRevoked(id string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.grants[id].Revoked
}

// admitWorker gives a name to a key, if the token is good for that.
func (r Replica) admitWorker(ctx context.Context, tokenID string, q request) (answer, error) {
	if _, grants := r.snapshot(); grants[tokenID].Revoked || grants[trust.KeyID(q.Key)].Revoked {
		// A restored store may not know yet.
		return answer{}, trust.ErrRevoked
	} else if _, hasOtherRole := grants[tokenID]; hasOtherRole {
		return answer{}, trust.ErrUnknown
	}

	var refusal error
	_, err := r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		refusal = r.admitWorkerTx(tx, tokenID, q)
		return refusal
	})

	if err != nil {
		return answer{}, cmp.Or(refusal, errNoMajority)
	}

	a, _ := r.snapshot()
	return answer{Worker: &savedWorker{Authority: trust.PublicKey(a.Key), Cluster: r.Store.Stats().Cluster}}, nil
}

func (r Replica) admitWorkerTx(tx *raftstore.Tx, tokenID string, q request) error {
	token, err := trust.ReadWorkerGrant(tx.Get, schema.WorkerTokens+tokenID, tokenID)
	if err == nil {
		err = r.checkNode(token.Grant, q)
	}

	if err != nil {
		return err
	} else if why := manifest.DNSSubdomain(q.Name); why != "" {
		return &clusterparts.FieldError{Path: "Name", Reason: why}
	}

	key := trust.WorkerGrant{
		ID:    trust.KeyID(q.Key),
		Grant: trust.Grant{Role: trust.Worker, Name: q.Name, JoinedWith: tokenID, Created: time.Now().UTC()},
	}
	if _, err := trust.ReadWorkerGrant(tx.Get, key.StoreKey(), key.ID); !errors.Is(err, trust.ErrUnknown) {
		return err // nil if it has not got the answer to an earlier request
	}

	// The request does not prove that key. With another's, revoking this worker would shut that one out.
	if !ed25519.Verify(q.Key, q.signedText(), q.Signature) {
		return errors.New("the request is not signed with its key")
	}

	if err := schema.CheckCredentials(schema.ReadServersTx(tx, r.Store.Peers()...)); err != nil {
		return err
	}
	if err := r.checkWorkerNameTx(tx, token, q.Name); err != nil {
		return err
	}

	if _, err := tx.Get(schema.HasWorkers); err != nil {
		tx.Put(schema.HasWorkers, nil)
	}

	key.PutTx(tx)
	return r.describeWorkerTx(tx, token, q.Name)
}

// checkWorkerNameTx keeps a token for any name from those that have pods, data or labels to inherit.
func (r Replica) checkWorkerNameTx(tx *raftstore.Tx, token trust.WorkerGrant, name string) error {
	_, grants := r.snapshot()
	row, _ := table.New[state.NodeInfo](r.Store, schema.Nodes).GetTx(tx, name)
	_, noKey := tx.Get(schema.WorkerKeys + name)

	// One that only watches has no row.
	isPeer := slices.ContainsFunc(r.Store.Peers(), func(p raftstore.Peer) bool { return p.Name == name })
	reason := ""
	switch i := row.Value; {
	case !i.Status.Worker && (i.Status.State != "" || isPeer || grants.HasServer(name)):
		reason = "is that of a server; let that server leave, or demote or forget it first"
	case token.Name == "" && (noKey == nil || i.Status.State != "" || len(i.Labels) > 0):
		reason = "is taken; forget that node first, or use a token for this name"
	default:
		return nil
	}

	return &clusterparts.FieldError{Path: "Name", Reason: reason}
}

// describeWorkerTx adds the labels and taints of a token to the worker's row.
func (r Replica) describeWorkerTx(tx *raftstore.Tx, token trust.WorkerGrant, name string) error {
	var given state.NodeInfo
	if len(token.Node) == 0 {
		return nil
	} else if err := json.Unmarshal(token.Node, &given); err != nil {
		return err
	}

	rows := table.New[state.NodeInfo](r.Store, schema.Nodes)
	row, _ := rows.GetTx(tx, name)
	i := row.Value
	i.Name, i.Labels, i.Taints = name, clusterparts.Labels{}, schema.AddTaints(i.Taints, given.Taints)
	maps.Copy(i.Labels, row.Value.Labels)
	maps.Copy(i.Labels, given.Labels)
	return rows.PutTx(tx, name, i)
}

// ForgetWorker shuts the named worker out. One that still has a lease may have been taken over, so its key is also
// revoked, which a restore does not undo. Of the others nothing stays: machines on demand come and go by the thousand.
func (r Replica) ForgetWorker(ctx context.Context, name string) (raftstore.Revision, error) {
	return r.Store.Update(ctx, func(tx *raftstore.Tx) error {
		var key trust.WorkerGrant
		kv, _ := tx.Get(schema.WorkerKeys + name)
		trust.DropWorkerTx(tx, name)
		trust.CloseTunnelsTx(tx, name)
		if _, noLease := tx.Get(schema.Leases + name); noLease == nil && json.Unmarshal(kv.Value, &key) == nil {
			key.RevokeTx(tx)
		}
		return nil
	})
}

// DropWorkerTokens deletes those that have expired long ago, once a day, until ctx ends or that fails.
func (r Replica) DropWorkerTokens(ctx context.Context) error {
	for wait := time.Hour; retry.Sleep(ctx, wait); wait = 24 * time.Hour {
		for kv, err := range r.Store.Range(ctx, raftstore.Range{Prefix: schema.WorkerTokens}) {
			if err == nil && trust.DecodeGrant(kv.Value).IsObsolete(time.Now()) {
				_, err = r.Store.Delete(ctx, kv.Key)
			}
			if err != nil {
				return err
			}
		}
	}

	return nil
}
