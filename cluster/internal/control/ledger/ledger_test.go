package ledger

import (
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/internal/base/schema"
	"github.com/clusterparts/clusterparts/cluster/internal/pod/volume"
	"github.com/clusterparts/clusterparts/cluster/workload"
	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/raftstoretest"
	"github.com/clusterparts/clusterparts/raftstore/table"
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func forWorker(t *testing.T, test func(*testing.T, Ledger)) {
	synctest.Test(t, func(t *testing.T) { test(t, Ledger{Store: raftstoretest.New(t, 1).Any(), Node: "w"}) })
}

const (
	claimKey, volumeKey = schema.Claims + "default/c", schema.Volumes + "v"

	newClaim = `{"name":"c","status":{"node":"w","new":true}}`
	local    = `{"size":9,"node":"w","driver":"` + workload.LoopDriver + `","handle":"h","status":{"phase":"Bound"}}`
	unused   = `{"size":9,"driver":"disks","handle":"h","status":{"phase":"Bound","claim":"default/c"}}`
	reserved = `{"size":9,"driver":"disks","handle":"h","status":{"phase":"Bound","claim":"default/c","attachments":[{"node":"w","since":1}]}}`
	asking   = `"since":1,"nodeID":"id","inUse":true,"revocable":true`
	attached = `{"size":9,"driver":"disks","handle":"h","status":{"phase":"Bound","size":5,"deviceSize":9,"attachments":[` +
		`{"node":"w","since":1,"nodeID":"id","inUse":true,"attached":true,"revocable":true},{"node":"x","since":2,"nodeID":"other","inUse":true}]}}`
)

func with(row string, changes ...string) string { return strings.NewReplacer(changes...).Replace(row) }

// writes has a new row of "" for a deletion.
var writes = map[string]struct {
	key, old, row string
	isAllowed     bool
}{
	"provisioned":          {claimKey, newClaim, with(newClaim, "new", "provisioned"), true},
	"another's claim":      {claimKey, with(newClaim, `"w"`, `"x"`), with(newClaim, "new", "provisioned", `"w"`, `"x"`), false},
	"taking a claim":       {claimKey, `{"name":"c"}`, with(newClaim, "new", "provisioned"), false},
	"binding a volume":     {claimKey, newClaim, with(newClaim, `new":true`, `provisioned":true,"volume":"v"`), false},
	"a later member kept":  {claimKey, with(newClaim, "}}", `,"z":1}}`), with(newClaim, "new", "provisioned", "}}", `,"z":1}}`), true},
	"a later member set":   {claimKey, with(newClaim, "}}", `,"z":1}}`), with(newClaim, "new", "provisioned", "}}", `,"z":2}}`), false},
	"a later member lost":  {claimKey, with(newClaim, "}}", `,"z":1}}`), with(newClaim, "new", "provisioned"), false},
	"a member added":       {claimKey, newClaim, with(newClaim, "new", "provisioned", "}}", `,"z":1}}`), false},
	"a deleted claim":      {claimKey, with(newClaim, "new", "deleting"), "", true},
	"another's deletion":   {claimKey, with(newClaim, "new", "deleting", `"w"`, `"x"`), "", false},
	"a live claim":         {claimKey, newClaim, "", false},
	"size":                 {volumeKey, local, with(local, "}}", `,"message":"m","size":9}}`), true},
	"a long message":       {volumeKey, local, with(local, "}}", `,"message":"`+strings.Repeat("m", 2000)+`"}}`), false},
	"offering a volume":    {volumeKey, local, with(local, "Bound", "Available"), false},
	"a deleted volume":     {volumeKey, with(local, "Bound", "Deleting"), "", true},
	"a live volume":        {volumeKey, local, "", false},
	"asking":               {volumeKey, reserved, with(reserved, `"since":1`, asking), true},
	"asking anew":          {volumeKey, unused, with(reserved, `"since":1`, asking), true},
	"asking without a pod": {volumeKey, with(unused, "/c", "/d"), with(reserved, `"since":1`, asking, "/c", "/d"), false},
	"a second node":        {volumeKey, with(reserved, `"w"`, `"x"`), with(reserved, `[`, `[{"node":"x","since":1},`), false},
	"attaching itself":     {volumeKey, reserved, with(reserved, `"since":1`, `"since":1,"attached":true`), false},
	"another disk":         {volumeKey, reserved, with(reserved, `"h"`, `"i"`), false},
	"a Secret":             {volumeKey, reserved, with(reserved, `"h"`, `"h","secrets":{"node-stage":"a/b"}`), false},
	"grown":                {volumeKey, attached, with(attached, `5,"deviceSize":`, ""), true},
	"giving up":            {volumeKey, attached, with(attached, `"id","inUse":true`, `"id"`), true},
	"for another node":     {volumeKey, attached, with(attached, `"other","inUse":true`, `"other"`), false},
	"another's ID":         {volumeKey, with(attached, `"nodeID":"id",`, ""), with(attached, `"id"`, `"other"`), false},
	"holding on":           {volumeKey, attached, with(attached, `,"revocable":true`, ""), false},
}

func writeOver(key, row string, rev uint64) Write {
	w := Write{
		Op:        raftstore.Op{Kind: raftstore.PutKey, Key: key, Value: []byte(row)},
		In:        &raftstore.Txn{If: []raftstore.Cond{{Key: key, Number: rev}}},
		UsesClaim: func(key string) bool { return key == "default/c" },
	}
	if row == "" {
		w.Op.Kind = raftstore.DeleteKey
	}
	return w
}

func TestWorkerWritesOnlyItsReports(t *testing.T) {
	forWorker(t, func(t *testing.T, l Ledger) {
		for name, c := range writes {
			rev := must(l.Store.Put(t.Context(), c.key, []byte(c.old)))
			w := writeOver(c.key, c.row, rev)
			if err := l.CheckWrite(t.Context(), w); (err == nil) != c.isAllowed {
				t.Errorf("%s: %v", name, err)
			}

			manifest := w
			manifest.Op.Key = schema.ObjectKey(c.key)
			if err := l.CheckWrite(t.Context(), manifest); (err == nil) != (c.isAllowed && c.row == "") {
				t.Errorf("%s, of the manifest: %v", name, err)
			}

			for _, op := range []raftstore.Op{
				{Kind: w.Op.Kind, TTL: 1},
				{Kind: w.Op.Kind, KeepTTL: true},
				{Kind: w.Op.Kind, NoTTL: true},
				{Kind: raftstore.AddKey},
			} {
				other := w
				other.Op = op
				other.Op.Key, other.Op.Value = w.Op.Key, w.Op.Value
				if l.CheckWrite(t.Context(), other) == nil {
					t.Errorf("%s is allowed as %+v", name, op)
				}
			}

			for _, cond := range []raftstore.Cond{
				{Key: "k", Number: rev},
				{Key: c.key},
				{Key: c.key, Number: rev + 1},
				{Key: c.key, Number: rev - 1, Is: raftstore.Greater},
				{Key: c.key, Number: 1, Field: raftstore.Version},
			} {
				w.In.If = []raftstore.Cond{cond}
				if l.CheckWrite(t.Context(), w) == nil {
					t.Errorf("%s is allowed if %+v", name, cond)
				}
			}

			if err := l.CheckWrite(t.Context(), writeOver(c.key, c.row, rev-1)); err != nil {
				t.Errorf("%s, over a row that has changed, gets no conflict: %v", name, err)
			}

			w = writeOver(c.key, c.row, rev-1)
			w.In.Else = []raftstore.Op{w.Op}
			if l.CheckWrite(t.Context(), w) == nil {
				t.Errorf("%s is allowed if the row has changed", name)
			}
		}
	})
}

func TestWorkerOfAnEarlierVersionWritesItsReports(t *testing.T) {
	type earlierClaim struct {
		Name   string `json:"name"`
		Status struct {
			Node        string `json:"node"`
			New         bool   `json:"new,omitempty"`
			Provisioned bool   `json:"provisioned,omitempty"`
		} `json:"status"`
	}

	forWorker(t, func(t *testing.T, l Ledger) {
		ctx := t.Context()
		old := encodeRow(workload.Claim{
			Name:   "c",
			Size:   1<<60 + 1,
			PodUID: "later",
			Status: workload.ClaimStatus{Node: "w", New: true},
		})

		// So the worker's table would change the row.
		must(l.Store.Put(ctx, claimKey, old))
		must(table.New[earlierClaim](l.Store, schema.Claims).Update(ctx, "default/c", func(c *earlierClaim) error {
			c.Status.New, c.Status.Provisioned = false, true
			return nil
		}))
		row := string(must(l.Store.Get(ctx, claimKey)).Value)

		rev := must(l.Store.Put(ctx, claimKey, old))
		if err := l.CheckWrite(ctx, writeOver(claimKey, row, rev)); err != nil {
			t.Errorf("%s: %v", row, err)
		}
		if l.CheckWrite(ctx, writeOver(claimKey, with(row, "later", "other"), rev)) == nil {
			t.Error("it may change a member that it does not know")
		}
	})
}

func FuzzVolumeReport(f *testing.F) {
	for _, c := range writes {
		f.Add([]byte(c.old), []byte(c.row))
	}

	l := Ledger{Node: "w"}
	closedPart := func(row []byte) string {
		var v workload.PersistentVolume
		_ = json.Unmarshal(row, &v)
		other := v.Status.Attachment("x")
		v.Status = workload.VolumeStatus{Phase: v.Status.Phase, Claim: v.Status.Claim}
		return string(encodeRow([]any{v, other}))
	}

	f.Fuzz(func(t *testing.T, old, row []byte) {
		err := compareRows(old, raftstore.Op{
			Kind:  raftstore.PutKey,
			Value: row,
		}, nil, func(v *workload.PersistentVolume, asked workload.PersistentVolume) bool {
			return l.takeVolumeReport(v, asked.Status, func(string) bool { return true })
		})
		if err == nil && closedPart(old) != closedPart(row) {
			t.Errorf("%s may become %s", old, row)
		}
	})
}

func TestWorkerIsBelievedOnlyAfterARestore(t *testing.T) {
	bound := workload.VolumeStatus{Phase: workload.VolumeBound, Claim: "default/c"}
	record := func(v workload.PersistentVolume) volume.Finding {
		v.Size = 1
		return volume.Finding{Kind: volume.Recorded, Record: volume.Record{Volume: v}}
	}

	findings := []struct {
		volume.Finding
		counts bool
	}{
		{volume.Finding{Kind: volume.Present, Keys: []string{"default/c"}}, true},
		{volume.Finding{Kind: volume.Present, Keys: []string{"default/../c"}}, false},
		{record(workload.PersistentVolume{Name: "own", Driver: workload.LoopDriver, Handle: "own", Status: bound}), true},
		{record(workload.PersistentVolume{Name: "free", Driver: workload.LoopDriver, Handle: "free"}), false},
		{record(workload.PersistentVolume{Name: "path", Path: "/", Status: bound}), false},
		{record(workload.PersistentVolume{Name: "csi", Driver: "disks", Handle: "i", Secrets: map[string]string{"node-stage": "a/b"}, Status: bound}), false},
		{record(workload.PersistentVolume{Name: "v", Driver: "disks", Handle: "guess", Status: bound}), false},
		{record(workload.PersistentVolume{Name: "unmade", Driver: "disks", Status: bound}), false},
		{record(workload.PersistentVolume{Name: "v", Driver: "disks", Handle: "h", Status: bound}), true},
	}

	forWorker(t, func(t *testing.T, l Ledger) {
		must(l.Store.Put(t.Context(), volumeKey, []byte(unused)))
		must(l.Store.Put(t.Context(), schema.Volumes+"unmade", []byte(with(unused, `"handle":"h",`, ""))))
		for _, cluster := range []string{"", l.Store.Stats().Cluster, "earlier"} {
			must(l.Store.Put(t.Context(), schema.Nodes+"w", []byte(`{"status":{"cluster":"`+cluster+`"}}`)))
			for _, f := range findings {
				before := l.Store.Revision()
				_, err := l.Enter(t.Context(), f.Finding)
				if (l.Store.Revision() != before) != (f.counts && cluster == "earlier") {
					t.Errorf("with a row of the cluster %q: %s: %v", cluster, encodeRow(f), err)
				}
			}
		}
	})
}

func TestAdoptedClaimKeepsItsReclaimPolicy(t *testing.T) {
	forWorker(t, func(t *testing.T, l Ledger) {
		must(l.Store.Put(t.Context(), schema.Nodes+"w", []byte(`{"status":{"cluster":"earlier"}}`)))
		must(l.Store.Put(t.Context(), claimKey, []byte(`{"name":"c","status":{"new":true,"reclaimPolicy":"Retain"}}`)))
		must(l.Enter(t.Context(), volume.Finding{Kind: volume.Present, Keys: []string{"default/c"}}))

		status := must(l.claimRows().Get(t.Context(), "default/c")).Value.Status
		if status.Node != "w" || status.ReclaimPolicy != workload.ReclaimRetain {
			t.Errorf("the claim has the status %+v", status)
		}
	})
}

func TestNodesRetainCountsOnlyForItsOwnClaimAfterARestore(t *testing.T) {
	finding := volume.Finding{Kind: volume.Present, Keys: []string{"default/c"}, Retain: true}
	forWorker(t, func(t *testing.T, l Ledger) {
		for _, cluster := range []string{l.Store.Stats().Cluster, "earlier"} {
			for _, node := range []string{"w", "x"} {
				for _, l.IsTrusted = range []bool{false, true} {
					must(l.Store.Put(t.Context(), schema.Nodes+"w", []byte(`{"status":{"cluster":"`+cluster+`"}}`)))
					must(l.Store.Put(t.Context(), claimKey, []byte(`{"name":"c","status":{"node":"`+node+`"}}`)))
					must(l.Enter(t.Context(), finding))

					policy := must(l.claimRows().Get(t.Context(), "default/c")).Value.Status.ReclaimPolicy
					if (policy == workload.ReclaimRetain) != (cluster == "earlier" && node == "w") {
						t.Errorf("with a row of the cluster %q, a claim on %s has the policy %q", cluster, node, policy)
					}
				}
			}
		}
	})
}
