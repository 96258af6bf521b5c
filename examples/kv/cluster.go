package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strconv"
	"text/tabwriter"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// member is one line of "kv members".
type member struct {
	Name    string `json:"name"`
	Addr    string `json:"addr"`
	Learner bool   `json:"learner"`
	Leads   bool   `json:"leads"`
}

func membersCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("members", " [lead NAME | forget NAME]",
		"Lists the cluster's nodes. lead transfers leadership to a voter. forget removes a lost\n"+
			"node permanently; it can rejoin only with an empty folder.", stderr)
	var c clientFlags
	c.register(f, false)
	if err := parseCommandArgs(f, args, 0, 2); err != nil {
		return err
	}

	if f.NArg() > 0 && (f.Arg(0) != "lead" && f.Arg(0) != "forget" || f.NArg() != 2) {
		return &exitError{exitUsage, "members: see kv members -h"}
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		switch f.Arg(0) {
		case "lead":
			return store.TransferLeadership(ctx, f.Arg(1))
		case "forget":
			return store.Forget(ctx, f.Arg(1))
		}

		status, err := fetchStatus(ctx, store)
		if err != nil {
			return err
		}

		return c.printMembers(stdout, status.listMembers())
	})
}

func (o output) printMembers(stdout io.Writer, all []member) error {
	w := newColumnWriter(stdout)
	for _, m := range all {
		role := "voter"
		switch {
		case m.Leads:
			role = "leader"
		case m.Learner:
			role = "learner"
		}

		if err := o.printResult(w, m, "%s\t%s\t%s\n", m.Name, m.Addr, role); err != nil {
			return err
		}
	}

	return w.Flush()
}

func compactCommand(ctx context.Context, args []string, _ io.Reader, _, stderr io.Writer) error {
	f := newCommandFlags("compact", " REVISION",
		"Discards the history before a revision. Nodes also compact automatically when the history is large.", stderr)
	var c clientFlags
	c.register(f, false)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}

	revision, err := strconv.ParseUint(f.Arg(0), 10, 64)
	if err != nil {
		return &exitError{exitUsage, "compact: " + err.Error()}
	}

	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		return store.Compact(ctx, revision)
	})
}

func hashCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("hash", "",
		"Prints a hash of all keys, and its revision. It is equal on all nodes, which also compare hashes automatically.", stderr)
	var c clientFlags
	c.register(f, false)
	revision := f.Uint64("revision", 0, "hash the keys at this `revision`; 0: now")
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}

	c.onlyGiven = true
	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		hash, at, err := store.Hash(ctx, *revision)
		if err != nil {
			return err
		}
		return c.printResult(stdout, fields{"hash": fmt.Sprintf("%016x", hash), "revision": at},
			"%016x\t%d\n", hash, at)
	})
}

// newColumnWriter aligns columns.
func newColumnWriter(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(w, 0, 8, 2, ' ', 0) }

func statusCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("status", "", "Prints a node's statistics and peers as JSON.", stderr)
	var c clientFlags
	c.register(f, false)
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}

	c.onlyGiven = true
	return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
		status, err := fetchStatus(ctx, store)
		if err != nil {
			return err
		}
		return status.writeJSON(stdout)
	})
}

type nodeStatus struct {
	Peers []raftstore.Peer `json:"peers"`
	Stats raftstore.Stats  `json:"stats"`
}

func fetchStatus(ctx context.Context, store *client.Client) (status nodeStatus, err error) {
	status.Stats, err = store.ServerStats(ctx)
	if err == nil {
		status.Peers, err = store.Peers(ctx)
	}
	return status, err
}

func (s nodeStatus) writeJSON(w io.Writer) error {
	encoder := json.NewEncoder(w)
	encoder.SetIndent("", "  ")
	return encoder.Encode(s)
}

func (s nodeStatus) listMembers() []member {
	all := []member{}
	for _, p := range s.Peers {
		all = append(all, member{p.Name, p.Host, p.Learner, p.Name == s.Stats.Leader})
	}
	return all
}
