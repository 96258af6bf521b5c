package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/clusterparts/clusterparts/cluster/internal/base/cause"
	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/table"
	"github.com/clusterparts/clusterparts/scheduler"
)

// Nomination is the node for which an external provisioner makes the volumes of a pod that has no node yet. The
// scheduler counts the pod as being there. The pod is placed there when its claims are bound, and is scheduled anew if
// the provisioner gives the node back.
type Nomination struct {
	Node  string    `json:"node"`
	Since time.Time `json:"since"`
}

const (
	// byNomination is an index of the pods' cache. It has the nominated pods by their claims, and all as everyNominee.
	byNomination = "nomination"
	everyNominee = "*nominees" // a key that no claim has

	// minNomination keeps a provisioner that refuses all nodes from being asked in a tight loop.
	minNomination = 2 * time.Second
	// maxRefusals is within what a node may report as PodStatus.Unfit.
	maxRefusals = 8
)

func nominationKeysOf(p *Pod) []string {
	if p.Status.Nomination.Node == "" || p.Status.Node != "" {
		return nil
	}
	return append(claimKeysOf(p), everyNominee)
}

// SelectNodeTx sets the Status.SelectedNode of a claim that is not bound. The claim then gets its storage for that
// node, without waiting for a pod. An external provisioner passes "" if it cannot make the volume for that node; the
// claim's pod then tries another node. Errors: raftstore.ErrNotFound, and a *clusterparts.FieldError for an invalid
// name.
func (t *Claims) SelectNodeTx(tx *raftstore.Tx, key, node string) error {
	if len(node) > 253 {
		return fieldError("Claim", key, "status.selectedNode", "must have at most 253 characters")
	}

	return t.raw.UpdateTx(tx, key, func(c *Claim) error {
		if c.isUnbound() {
			c.Status.SelectedNode = node
			c.Status = waitingStatusTx(tx, *c)
		}
		return nil
	})
}

// awaitsSelectionTx reports whether a claim can get a volume on a node only from a provisioner that has to be told
// the node. It also returns the node that the claim has now.
func (t *Claims) awaitsSelectionTx(tx *raftstore.Tx, key, node string) (selected string, awaits bool) {
	row, err := t.raw.GetTx(tx, key)
	c := row.Value
	if err != nil || !c.isUnbound() { // BindTx reports the error
		return "", false
	}

	classes := readAllTx[StorageClass](tx, classPrefix)
	if class, _ := findClassOf(c, classes); !class.IsExternal() || class.Immediate {
		return "", false
	}

	plan := planBinding(c, classes, listVolumesForTx(tx, c), reachesNodeTx(tx, node))
	return c.Status.SelectedNode, plan.asks
}

// nominateTx selects a node for those of a pod's claims that await one. If there are any, the pod is to wait, and its
// status says so.
func (t *Pods) nominateTx(tx *raftstore.Tx, to scheduler.Placement, s *PodStatus, claims []string) error {
	s.Nomination = Nomination{}
	for _, name := range claims {
		key := to.Pod.Namespace + "/" + name
		selected, awaits := t.claims.awaitsSelectionTx(tx, key, to.Node)
		if !awaits {
			continue
		}
		if selected != "" && selected != to.Node {
			return fmt.Errorf("workload: the volume of claim %s is being made for %s", key, selected)
		}

		if err := t.claims.SelectNodeTx(tx, key, to.Node); err != nil {
			return err
		}

		s.Nomination = Nomination{Node: to.Node, Since: time.Now().UTC()}
		s.Device = to.Device
		s.Cause = cause.Waiting
		s.Message = schema.UnboundClaimError(key, "its volume is being made for "+to.Node).Error()
	}

	return nil
}

// settleNominees places the nominated pods with a key of byNomination whose claims are bound, and withdraws the
// nominations that lead nowhere.
func (b *binder) settleNominees(ctx context.Context, key string) (again time.Duration, err error) {
	for _, row := range b.PodCache.By(byNomination, key) {
		after, failed := b.settleNominee(ctx, row.Key)
		again, err = max(again, after), errors.Join(err, failed)
	}
	return again, err
}

var errNotPlaced = errors.New("workload: the pod cannot have the node that it is nominated for")

func (b *binder) settleNominee(ctx context.Context, key string) (again time.Duration, _ error) {
	var judged Nomination
	var isRefused bool
	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
		row, err := b.Pods.raw.GetTx(tx, key)
		p := &row.Value
		if err != nil || nominationKeysOf(p) == nil {
			return ignoreNotFound(err)
		}

		judged, isRefused = p.Status.Nomination, false
		node, _ := readNodeTx(tx, judged.Node)
		if node.Status.State != "Up" || node.Draining || node.Status.Draining {
			return errNotPlaced
		}

		waits := false
		for _, claim := range claimKeysOf(p) {
			selected, awaits := b.Claims.awaitsSelectionTx(tx, claim, judged.Node)
			isRefused = isRefused || awaits && selected != judged.Node
			waits = waits || awaits
		}

		if isRefused {
			return errNotPlaced
		}
		if waits {
			return nil
		}

		to := scheduler.Placement{Pod: scheduler.ParseRef(key), Node: judged.Node, Device: p.Status.Device}
		if err := b.Pods.BindTx(tx, to); err != nil { // as if the new volume is for other nodes
			return errors.Join(errNotPlaced, err)
		}

		return nil
	}, b.Fenced())

	if !errors.Is(err, errNotPlaced) {
		return 0, err
	}
	if left := minNomination - time.Since(judged.Since); left > 0 && left <= minNomination {
		return left, nil
	}

	return 0, b.withdrawNomination(ctx, key, judged, isRefused)
}

func (b *binder) withdrawNomination(ctx context.Context, key string, n Nomination, isRefused bool) error {
	_, err := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
		return ignoreNotFound(b.Pods.raw.UpdateTx(tx, key, func(p *Pod) error {
			s := &p.Status
			if s.Node != "" || !s.Nomination.Since.Equal(n.Since) {
				return nil
			}

			s.Nomination, s.Device, s.Message = Nomination{}, 0, ""
			if !isRefused {
				return nil
			}

			if slices.Contains(s.Unfit, n.Node) || len(s.Unfit) >= maxRefusals { // a new round
				s.Unfit = nil
			}
			s.Unfit = append(slices.Clip(s.Unfit), n.Node)
			return nil
		}))
	}, b.Fenced())

	return err
}

// dropVainSelections frees the claims whose selected node does not exist, is lost, or cannot have their storage.
func (b *binder) dropVainSelections(ctx context.Context, rows ...table.Row[Claim]) (err error) {
	for _, row := range rows {
		if !row.Value.isUnbound() || row.Value.Status.SelectedNode == "" {
			continue
		}

		_, failed := b.Store.Update(ctx, func(tx *raftstore.Tx) error {
			now, err := b.Claims.raw.GetTx(tx, row.Key)
			if err != nil || !isSelectionVainTx(tx, now.Value) {
				return ignoreNotFound(err)
			}
			return b.Claims.SelectNodeTx(tx, row.Key, "")
		}, b.Fenced())

		err = errors.Join(err, failed)
	}

	return err
}

func isSelectionVainTx(tx *raftstore.Tx, c Claim) bool {
	name := c.Status.SelectedNode
	if name == "" {
		return false
	}

	node, exists := readNodeTx(tx, name)
	class, _ := findClassOf(c, readAllTx[StorageClass](tx, classPrefix))
	if isBuiltIn(class.driver()) && !node.Status.RunsPods {
		return true
	}

	return !exists || node.Status.State == "Lost" || !reachesNodeTx(tx, name)(class.ForScheduler().Nodes)
}

// listVolumesForTx leaves out the volumes that a provisioner has made for an earlier claim of the same name.
func listVolumesForTx(tx *raftstore.Tx, c Claim) []PersistentVolume {
	return slices.DeleteFunc(readAllTx[PersistentVolume](tx, volumePrefix), func(v PersistentVolume) bool {
		return v.Claim == c.Key() && isMadeInVainTx(tx, v)
	})
}

// isMadeInVainTx reports whether a volume waits for a claim that has been deleted, or has got other storage.
func isMadeInVainTx(tx *raftstore.Tx, v PersistentVolume) bool {
	if v.Status.Phase != VolumeAvailable || v.ClaimUID == "" {
		return false
	}

	kv, err := tx.Get(claimPrefix + v.Claim)
	if err != nil { // an error of the store also fails the transaction
		return true
	}

	var c Claim
	return schema.UID(kv.Key, kv.Create, "") != v.ClaimUID || json.Unmarshal(kv.Value, &c) == nil && !c.isUnbound()
}
