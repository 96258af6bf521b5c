package volume

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/clusterparts/clusterparts/internal/bootid"
)

// Ledger is the store's side of [Volumes.Reconcile]. For a worker it is on a server, and its values travel as JSON.
type Ledger interface {
	Survey(context.Context) (Survey, error)
	Enter(context.Context, Finding) ([]Warning, error)
}

// Survey is what the store wants to know of a node's disk.
type Survey struct {
	Cluster string `json:"cluster"` // the store's ID, which a restore changes
	// Claims that were deleted while the node had no row, with the revision.
	Deleted  map[string]uint64 `json:"deleted,omitempty"`
	Rivals   []string          `json:"rivals,omitempty"`   // claims with a directory here and on other nodes
	Attached []string          `json:"attached,omitempty"` // volumes that a backup has on this node
	// WantsPods asks for findings of the kind Kept, which a server of v0.8.0 would refuse.
	WantsPods bool `json:"wantsPods,omitempty"`
}

// Finding is something that a node has found on its disk.
type Finding struct {
	Kind   string   `json:"kind"`
	Keys   []string `json:"keys,omitempty"` // at most MaxKeys
	Record Record   `json:"record,omitzero"`
	Boot   string   `json:"boot,omitempty"` // with Record: the machine's present one
	Pod    KeptPod  `json:"pod,omitzero"`
	// Retain means, with Present, that the claims had the policy Retain when the node last knew them.
	Retain bool `json:"retain,omitempty"`
}

// MaxKeys bounds a Finding, and a worker's Survey.Deleted.
const MaxKeys = 256

// The kinds of findings.
const (
	Recorded   = "recorded"   // Record is from before a restore
	Unmounted  = "unmounted"  // of Survey.Attached
	MovedAside = "movedAside" // of Survey.Deleted
	Present    = "present"    // claims with a directory
	Missing    = "missing"    // of Survey.Rivals
	Kept       = "kept"       // the files of Pod are from before a restore
)

// Warning is what has become of a finding, for the node's log.
type Warning struct {
	What  string `json:"what"`
	Claim string `json:"claim,omitempty"`
}

// The values of Warning.What.
const (
	ClaimAdopted   = "claimAdopted"
	ClaimKept      = "claimKept"
	ClaimContested = "claimContested"
	ClaimRetained  = "claimRetained"
	FilesAdopted   = "filesAdopted"
	RowRestored    = "rowRestored"
	RowKept        = "rowKept"
	RowRefused     = "rowRefused"
)

// Reconcile makes the store and the node's directories of claims and volumes agree, before the node first joins. They
// differ after a restore, and after the node was forgotten. csiDir has the records of the CSI volumes that are mounted.
// No directory that could be adopted goes meanwhile: until the node has joined this cluster, each claim counts as in
// use.
func (v *Volumes) Reconcile(ctx context.Context, l Ledger, csiDir string) error {
	s, err := l.Survey(ctx)
	if err != nil {
		return err
	}

	if err := v.enterKeptPods(ctx, l, s); err != nil {
		return err
	}

	recorded, err := v.enterRecords(ctx, l, s.Cluster,
		slices.Concat(listEntries(v.persistent.Dir), listEntries(csiDir)))
	if err != nil {
		return err
	}

	var moved []string
	for key, rev := range s.Deleted {
		if v.setAside(key, rev) {
			moved = append(moved, key)
		}
	}

	var plain, retained []string
	for _, key := range v.listDirectories() {
		switch {
		case s.Deleted[key] != 0:
		case v.hasRetentionMark(key):
			retained = append(retained, key)
		default:
			plain = append(plain, key)
		}
	}

	for _, f := range []Finding{
		{Kind: Unmounted, Keys: slices.DeleteFunc(s.Attached, func(name string) bool { return recorded[name] })},
		{Kind: MovedAside, Keys: moved},
		{Kind: Present, Keys: plain},
		{Kind: Present, Keys: retained, Retain: true},
		{Kind: Missing, Keys: slices.DeleteFunc(s.Rivals, v.hasDirectory)},
	} {
		for keys := range slices.Chunk(f.Keys, MaxKeys) {
			if err := v.enterFinding(ctx, l, Finding{Kind: f.Kind, Keys: keys, Retain: f.Retain}); err != nil {
				return fmt.Errorf("cluster: telling the store of this node's directories: %w", err)
			}
		}
	}

	if len(s.Deleted) == MaxKeys && len(moved) > 0 { // there may be more
		return v.Reconcile(ctx, l, csiDir)
	}

	return nil
}

// enterRecords tells a restored store what has become of the node's persistent volumes since the backup. Until all
// nodes have, no claim is bound and no CSI driver is called.
func (v *Volumes) enterRecords(
	ctx context.Context, l Ledger, cluster string, dirs []string,
) (recorded map[string]bool, _ error) {
	recorded = map[string]bool{}
	for _, dir := range dirs {
		r, err := ReadRecord(dir)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			v.cfg.Logger.Warn("the record of a volume cannot be read", "dir", dir, "error", err)
		}

		isCopy := !r.Volume.IsCSI() && r.Volume.Handle != filepath.Base(dir) // that an operator has made
		recorded[r.Volume.Name] = true
		if err != nil || isCopy || r.Cluster == cluster {
			continue
		}

		if err := v.enterFinding(ctx, l, Finding{Kind: Recorded, Record: r, Boot: bootid.Read()}); err != nil {
			return nil, fmt.Errorf("cluster: restoring the row of volume %s: %w", r.Volume.Name, err)
		}

		r.Cluster = cluster
		if err := WriteRecord(dir, r); err != nil { // the next start repeats this
			v.cfg.Logger.Warn("the record of a volume is not written", "dir", dir, "error", err)
		}
	}

	return recorded, nil
}

func listEntries(dir string) (paths []string) {
	entries, _ := os.ReadDir(dir) // there may be none
	for _, entry := range entries {
		paths = append(paths, filepath.Join(dir, entry.Name()))
	}
	return paths
}

func (v *Volumes) enterFinding(ctx context.Context, l Ledger, f Finding) error {
	warnings, err := l.Enter(ctx, f)
	if err != nil {
		return err
	}

	log, known := v.cfg.Logger, f.Record.Volume
	for _, w := range warnings {
		switch w.What {
		case ClaimAdopted:
			log.Warn("a directory belongs to no claim, and becomes the claim of its name; delete that if its data is not wanted",
				"claim", w.Claim)
		case ClaimKept:
			log.Warn("the deletion of a claim is called off, since its directory may be newer than the backup; delete it again if its data is not wanted",
				"claim", w.Claim)
		case ClaimContested:
			log.Warn("another node has a directory of this claim too, so its pods wait", "claim", w.Claim)
		case ClaimRetained:
			log.Warn("a claim gets the policy Retain back, which the backup lacks", "claim", w.Claim)
		case FilesAdopted:
			log.Warn("the files of a pod are newer than the backup, so the pod is stopped and keeps them",
				"pod", f.Pod.Key)
		case RowRestored:
			log.Warn("a volume that the store lacks is put again, and is kept when its claim is deleted",
				"volume", known.Name, "claim", known.Status.Claim)
		case RowKept:
			log.Warn("the deletion of a volume is called off, since it may have been used after the backup",
				"volume", known.Name)
		case RowRefused:
			log.Warn("the store does not take a worker's word for a volume; its data stays, so put the volume if it is missing",
				"volume", known.Name, "claim", known.Status.Claim, "driver", known.Driver, "handle", known.Handle)
		}
	}

	return nil
}
