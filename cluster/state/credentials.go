package state

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"path"
	"reflect"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/keyring"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/base/trust"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/retry"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Role is the part that the holder of a token may take in the cluster.
type Role string

// The roles.
const (
	// ServerRole is for a node with a replica of the store. A server gets the key of the CA, and is trusted with
	// everything.
	ServerRole Role = "server"
	// WorkerRole is for a node without a replica. A worker reads and writes only its share of the store.
	WorkerRole Role = "worker"
	// ClientRole is for remote.OpenWithToken. A client may do everything, unless the servers have
	// raftstore.Permissions.
	ClientRole Role = "client"
)

// The reasons why a token, or the key that a node has joined with, is refused.
var (
	// ErrTokenExpired means that the token has expired, by the clock of the server that was asked.
	ErrTokenExpired = trust.ErrExpired
	// ErrRevoked means that the credential was revoked by [Credentials.Revoke] or cluster.Node.Forget.
	ErrRevoked = trust.ErrRevoked
	// ErrUnknownCredential means that the cluster has no record of the credential. A token is unknown if it expired
	// over 30 days ago, or is newer than the backup that the cluster was restored from.
	ErrUnknownCredential = trust.ErrUnknown
	// ErrOtherCluster means that a server could not prove that it belongs to the cluster. The server has learned
	// nothing about the credential.
	ErrOtherCluster = trust.ErrOtherCluster
)

// ErrNoAuthority means that the cluster has no CA of its own, and so does not use tokens. A cluster with
// cluster.Config.TLS uses tokens only for workers: see cluster.Config.Token.
var ErrNoAuthority = trust.ErrNoAuthority

// TokenOptions describe a token.
type TokenOptions struct {
	// Role is the role of the token's holder. Required.
	Role Role
	// Name is the only name that the token's holder may have: a DNS name in lower case, of at most 63 characters.
	// Required for a client. Default for a server: any name. Default for a worker: any name that no node has, and that
	// no operator has given labels.
	Name string
	// TTL is how long the token is valid, for any number of uses: 1 s to 10 years. A node needs its token only to join.
	// A client is disconnected when its token expires. Default 24 h.
	TTL time.Duration
	// Node is only for the tokens of workers. Its Labels and Taints go into the row of each worker that joins with the
	// token, as if an operator had set them. Default: none.
	Node *NodeInfo
}

func (o TokenOptions) validate() error {
	errs := validation.FieldErrors{Object: "TokenOptions"}
	if o.Role != ServerRole && o.Role != WorkerRole && o.Role != ClientRole {
		errs.Addf("Role", "is %.40q; must be %q, %q or %q", o.Role, ServerRole, WorkerRole, ClientRole)
	}

	if o.Node != nil {
		if o.Role != WorkerRole || !reflect.DeepEqual(*o.Node, NodeInfo{Labels: o.Node.Labels, Taints: o.Node.Taints}) {
			errs.Add("Node", "is for a worker, and can have only Labels and Taints")
		}
		errs.AddErrors("Node.", scheduler.Node{Name: "node", Labels: o.Node.Labels, Taints: o.Node.Taints}.Validate())
	}

	switch {
	case o.Name == "" && o.Role == ClientRole:
		errs.AddAs(manifest.Required, "Name", "is required for a client")
	case len(o.Name) > 63:
		errs.Addf("Name", "has %d characters; must have at most 63", len(o.Name))
	case o.Name != "":
		errs.Check("Name", manifest.DNSSubdomain(o.Name))
	}

	if o.TTL != 0 && (o.TTL < time.Second || o.TTL > trust.MaxTokenLife) {
		errs.Addf("TTL", "is %v; must be 1s to 10 years", o.TTL)
	}

	return errs.Err()
}

// Credential describes a token, or the key that a node has joined with. A Credential holds nothing secret.
type Credential struct {
	ID      string
	Role    Role
	Name    string // "" for a token that is good for any
	Token   bool
	Created time.Time
	Expires time.Time // zero for a node's key
	Revoked bool
	// JoinedWith is the ID of the token with which a node's key was admitted, or empty.
	JoinedWith string
}

// Credentials decide which nodes and clients may join a cluster that has a CA of its own. The methods are safe for
// concurrent use, and return the errors of the store. After a change, cluster.Node.WaitRevision waits until all nodes
// that are Up enforce the change.
type Credentials struct {
	store table.Store
	key   keyring.PrivateKey
}

func (c *Credentials) update(ctx context.Context, f func(*raftstore.Tx) error) (raftstore.Revision, error) {
	if !isStore(c.store) {
		return 0, schema.ErrNoStore
	}
	return c.store.Update(ctx, f)
}

// errNotFounded means that the first node has yet to store the authority, if there is to be one.
var errNotFounded = errors.New("cluster: no node has joined yet")

// CreateToken returns a new token. The cluster keeps only the token's public half, so the token cannot be shown again.
// If the servers have cluster.Config.TLS, there are tokens only for workers, and the first token creates the CA.
//
// Errors: joined *clusterparts.FieldErrors, and [ErrNoAuthority]. With TLS also [ErrSecretLocked], while all servers
// that have the CA's key are down.
func (c *Credentials) CreateToken(ctx context.Context, opts TokenOptions) (token string, err error) {
	if err := opts.validate(); err != nil {
		return "", err
	}

	create := func(tx *raftstore.Tx) error {
		if err := c.prepareForTokenTx(tx, opts.Role); err != nil {
			return err
		}

		_, authority, err := trust.ReadAuthorityTx(tx).Lineage.Current()
		if err != nil {
			if _, err := tx.Get(schema.Settings); err != nil {
				return errNotFounded
			}
			return ErrNoAuthority
		}

		if opts.Role == ClientRole && trust.ReadGrantsTx(tx).HasServer(opts.Name) {
			return &clusterparts.FieldError{
				Object: "TokenOptions",
				Path:   "Name",
				Reason: "is that of a node, whose permissions the client would have",
			}
		}

		t := trust.NewToken(string(opts.Role), authority)
		now := time.Now().UTC()
		g := trust.Grant{
			Role:    t.Role,
			Name:    opts.Name,
			Token:   true,
			Created: now,
			Expires: now.Add(cmp.Or(opts.TTL, 24*time.Hour)),
		}

		token = t.Encode()
		if opts.Role != WorkerRole {
			trust.PutGrantTx(tx, t.ID(), g)
			return nil
		}

		forWorkers := trust.WorkerGrant{Grant: g, ID: t.ID()}
		if opts.Node != nil {
			forWorkers.Node, _ = json.Marshal(opts.Node) // plain fields
		}

		forWorkers.PutTx(tx)
		return nil
	}

	for _, err = c.update(ctx, create); errors.Is(err, errNotFounded); _, err = c.update(ctx, create) {
		retry.Sleep(ctx, 20*time.Millisecond) // after ctx's end the store has the error
	}

	if err != nil {
		return "", err
	}

	return token, nil
}

// prepareForTokenTx refuses a token that no server would accept. Beside TLS it makes an authority if no server has one,
// as at first or after a restore without any key.
func (c *Credentials) prepareForTokenTx(tx *raftstore.Tx, role Role) error {
	servers := schema.ReadServersTx(tx)
	switch err := schema.CheckCredentials(servers); {
	case !schema.UseTLS(servers) && len(trust.ReadAuthorityTx(tx).Lineage) == 0: // the caller has the error
		return nil
	case err != nil && role == WorkerRole:
		return err
	case !schema.UseTLS(servers):
		return nil
	case role != WorkerRole:
		return fmt.Errorf("%w; its servers have Config.TLS, so a %s needs a certificate, and only workers get tokens",
			ErrNoAuthority, role)
	}

	if len(trust.ReadAuthorityTx(tx).Holders(servers)) == 0 {
		a, err := trust.NewAuthority(nil)
		if err != nil {
			return err
		}
		trust.PutAuthorityTx(tx, a, c.key, nil)
	}

	hasLease := func(s schema.ServerState) bool { return NodeState(s.State).HasLease() }
	if !slices.ContainsFunc(trust.ReadAuthorityTx(tx).Holders(servers), hasLease) {
		return fmt.Errorf(
			"%w: no running server has that of the authority; start the others, or forget them to get a new one",
			ErrSecretLocked,
		)
	}

	return nil
}

// TokenID returns the Credential.ID of a token, or "" if the text is not a token. The ID is not secret.
func TokenID(token string) string {
	t, err := trust.ParseToken(token)
	if err != nil {
		return ""
	}
	return t.ID()
}

// IsFoundingToken reports whether a token is the token for servers from cluster.NewFoundingTokens.
func IsFoundingToken(token string) bool {
	t, err := trust.ParseToken(token)
	return err == nil && t.Role == trust.Founder
}

// List returns all credentials, the oldest first. A token is listed until 30 days after it has expired. A server's key
// is listed for ever. A worker's key is removed when the worker has left, or when the worker is forgotten after its
// lease has ended.
func (c *Credentials) List(ctx context.Context) (all []Credential, err error) {
	grants, err := c.readGrants(ctx, schema.WorkerTokens, schema.WorkerKeys, schema.Grants)
	if err != nil {
		return nil, err
	}

	for _, id := range slices.Sorted(maps.Keys(grants)) {
		g := grants[id]
		all = append(all, Credential{
			ID:         id,
			Role:       Role(g.Role),
			Name:       g.Name,
			Token:      g.Token,
			Created:    g.Created,
			Expires:    g.Expires,
			Revoked:    g.Revoked,
			JoinedWith: g.JoinedWith,
		})
	}

	slices.SortStableFunc(all, func(a, b Credential) int { return a.Created.Compare(b.Created) })
	return all, nil
}

// readGrants returns those under the prefixes. Of two with one ID, the later counts.
func (c *Credentials) readGrants(ctx context.Context, prefixes ...string) (trust.Grants, error) {
	if !isStore(c.store) {
		return nil, schema.ErrNoStore
	}

	grants := trust.Grants{}
	for _, prefix := range prefixes {
		for kv, err := range c.store.Range(ctx, raftstore.Range{Prefix: prefix}) {
			if err != nil {
				return nil, err
			}
			g := trust.WorkerGrant{ID: path.Base(kv.Key)}
			if json.Unmarshal(kv.Value, &g) != nil {
				g.Grant = trust.DecodeGrant(kv.Value)
			}
			grants[g.ID] = g.Grant
		}
	}

	return grants, nil
}

// Revoke invalidates the credential with the given ID for ever, and closes the connections that were made with the
// credential. Revoking a token does not affect the nodes that have joined with the token. Revoking a worker's key also
// clears Tunnel and VXLAN in the worker's status, so a client must be allowed to write that node's row.
//
// Errors: [ErrUnknownCredential]; [ErrNodeInUse] for the key of a server that is not Down or Lost, since the majority
// may need that server.
func (c *Credentials) Revoke(ctx context.Context, id string) (raftstore.Revision, error) {
	rev, err := c.revokeGrant(ctx, id)
	if !errors.Is(err, ErrUnknownCredential) {
		return rev, err
	}

	// In the transaction, each worker that joins would be a conflict.
	ofWorkers, err := c.readGrants(ctx, schema.WorkerTokens, schema.WorkerKeys)
	g, known := ofWorkers[id]
	if !known {
		return 0, cmp.Or(err, ErrUnknownCredential)
	}

	return c.update(ctx, func(tx *raftstore.Tx) error { trust.WorkerGrant{Grant: g, ID: id}.RevokeTx(tx); return nil })
}

func (c *Credentials) revokeGrant(ctx context.Context, id string) (raftstore.Revision, error) {
	return c.update(ctx, func(tx *raftstore.Tx) error {
		if len(id) > 64 {
			return ErrUnknownCredential
		}

		g, err := trust.ReadGrantTx(tx, id)
		if err != nil {
			return err
		}

		var node NodeInfo
		kv, _ := tx.Get(schema.Nodes + g.Name)
		hasKey := json.Unmarshal(kv.Value, &node) == nil && node.Status.Credential == id
		if hasKey && node.Status.State.HasLease() && !node.Status.Worker {
			return fmt.Errorf("%w: %s is %s", ErrNodeInUse, g.Name, node.Status.State)
		}

		trust.RevokeTx(tx, trust.Grants{id: g})
		return nil
	})
}

// RotateAuthority gives the cluster a new CA. From then on the cluster refuses the certificates of earlier CAs. Nodes,
// clients and tokens that are not revoked keep working, even if they are offline during the rotation. Call
// RotateAuthority on a node.
//
// Errors: [ErrNoAuthority]; [ErrSecretLocked] on a client, and on a node that has no key for Secrets.
func (c *Credentials) RotateAuthority(ctx context.Context) (raftstore.Revision, error) {
	return c.update(ctx, func(tx *raftstore.Tx) error {
		stored := trust.ReadAuthorityTx(tx)
		if len(stored.Lineage) == 0 {
			return ErrNoAuthority
		}

		current := stored.Unlock(c.key)
		if current == nil {
			return fmt.Errorf("%w: that of the authority", ErrSecretLocked)
		}

		next, err := trust.NewAuthority(current)
		if err == nil {
			trust.PutAuthorityTx(tx, next, c.key, nil)
		}

		return err
	})
}
