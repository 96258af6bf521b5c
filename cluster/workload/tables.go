package workload

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/clusterparts/clusterparts"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/internal/manifest"
	"github.com/clusterparts/clusterparts/internal/validation"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

// Prefix is the prefix of all keys that this package and package cluster write. Applications keep their own keys
// elsewhere.
const Prefix = "/cluster/"

const (
	podPrefix       = Prefix + "pods/"
	placementPrefix = Prefix + "placements/" // by pod: what Pod.PlacementFence compares
	setPrefix       = Prefix + "sets/"
	manifestPrefix  = Prefix + "manifests/"
	budgetPrefix    = Prefix + "budgets/"
	claimPrefix     = Prefix + "claims/"
	volumePrefix    = Prefix + "volumes/"
	classPrefix     = Prefix + "storageclasses/"
	// These are keyed by the owner's store key.
	statusPrefix   = Prefix + "status/"
	revisionPrefix = Prefix + "revisions/" // owner|hash
	reportPrefix   = schema.Reports
	readingPrefix  = Prefix + "readings/" // owner|metric|pod
)

// Tables are the tables of this package in one store. Their Put and Update refuse invalid values with joined
// *clusterparts.FieldErrors, and keep the fields that the cluster writes.
type Tables struct {
	Pods *Pods
	Sets *Table[Set]
	// Manifests holds Kubernetes manifests as their authors wrote them, by kind/namespace/name: see [FromManifest].
	Manifests *Table[json.RawMessage]
	Budgets   *table.Table[Budget]
	Claims    *Claims
	// PersistentVolumes and StorageClasses have the names of their rows as keys.
	PersistentVolumes *PersistentVolumes
	StorageClasses    *table.Table[StorageClass]
	// Routes are served by the nodes with the addon of package cluster/ingress, and those nodes write the routes'
	// status.
	Routes *table.Table[Route]
}

// NewTables returns the tables of a store, and does no I/O. log gets a line for each row that cannot be decoded, and
// may be nil. NewTables raises the store's limit on the size of a transaction to 3 MiB, which the largest sets need.
func NewTables(store *raftstore.Store, log *slog.Logger) Tables { return NewTablesOn(store, log) }

// NewTablesOn is [NewTables] for any store, such as a client.
func NewTablesOn(store table.Store, log *slog.Logger) Tables {
	if local, ok := store.(*raftstore.Store); ok && local != nil {
		_ = local.RaiseTxnLimit(maxTransactionBytes) // it is in range
	}

	claims := &Claims{
		Table: schema.Unchecked[Claim](store, claimPrefix),
		store: store,
		raw:   schema.Unchecked[Claim](store, claimPrefix),
	}

	claims.volumes = newPersistentVolumes(store, log)
	t := Tables{
		Pods:              newPods(store, claims, log),
		Sets:              setOwner().TableOn(store),
		Manifests:         manifestOwner().TableOn(store),
		Budgets:           table.NewOn[Budget](store, budgetPrefix),
		Claims:            claims,
		PersistentVolumes: claims.volumes,
		StorageClasses:    table.NewOn[StorageClass](store, classPrefix),
		Routes:            table.NewOn[Route](store, routePrefix),
	}

	t.Sets.SkipValidation = true // Admit validates a set together with its key
	admitSet := t.Sets.Admit
	t.Sets.Admit = func(tx *raftstore.Tx, key string, old, s *Set) error {
		keepWrittenTemplate(old, s)
		return admitSet(tx, key, old, s)
	}

	t.Manifests.Admit = admitManifest
	t.Claims.Admit = claims.admit
	t.Budgets.Admit = admitBudget
	t.StorageClasses.Admit = admitStorageClass
	t.Routes.Admit = admitRoute
	t.Routes.Logger = log
	t.StorageClasses.Logger = log
	t.Sets.Logger = log
	t.Manifests.Logger = log
	t.Budgets.Logger = log
	t.Claims.Logger = log
	return t
}

func setOwner() Owner[Set] {
	return Owner[Set]{
		Prefix: setPrefix, Set: func(s Set) (Set, error) { return s, nil },
		checkKey: func(key string, _ Set) error {
			if strings.Count(key, "/") != 1 {
				return fieldError("Set", key, "key", fmt.Sprintf("is %q; must be namespace/name, such as %q",
					key, splitSetKey(key)))
			}
			return nil
		},
		Rollback: func(current, earlier Set) (Set, error) {
			current.Pod = earlier.Pod
			current.Manifest = earlier.Manifest
			current.Written = earlier.Written
			return current, nil
		},
	}
}

func ignoreNotFound(err error) error {
	if errors.Is(err, raftstore.ErrNotFound) {
		return nil
	}
	return err
}

func fieldError(kind, key, path, reason string) error {
	return &clusterparts.FieldError{Object: kind + " " + key, Path: path, Reason: reason}
}

func missingFieldError(kind, key, path string) error {
	errs := validation.FieldErrors{Object: kind + " " + key}
	errs.AddAs(manifest.Required, path, "is required")
	return errs.Err()
}
