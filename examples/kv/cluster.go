package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"text/tabwriter"
)

// member is one line of "kv members".
type member struct {
	Name    string `json:"name"`
	Addr    string `json:"addr"`
	Learner bool   `json:"learner"`
	Leads   bool   `json:"leads"`
}

func membersCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("members", " [lead NAME | forget NAME]", "Lists the cluster's nodes. lead transfers leadership to a voter, and must be sent to the leader. forget removes a lost\n"+
		"node permanently; it can rejoin only with an empty folder.", stderr)
	var c client
	c.addClientFlags(f, false)
	if err := parseCommandArgs(f, args, 0, 2); err != nil {
		return err
	}
	if f.NArg() > 0 {
		if f.Arg(0) != "lead" && f.Arg(0) != "forget" || f.NArg() != 2 {
			return &exitError{exitUsage, "members: see kv members -h"}
		}
		resp, err := c.sendRequest(ctx, http.MethodPost, "/"+f.Arg(0), url.Values{"name": {f.Arg(1)}}, nil)
		return copyResponse(io.Discard, resp, err)
	}
	resp, err := c.sendRequest(ctx, http.MethodGet, "/members", url.Values{}, nil)
	if err != nil {
		return err
	}
	var all []member
	if err := decodeJSONResponse(resp, &all); err != nil {
		return err
	}
	w := newColumnWriter(stdout)
	for _, m := range all {
		role := "voter"
		switch {
		case m.Leads:
			role = "leader"
		case m.Learner:
			role = "learner"
		}
		if err := c.printResult(w, m, "%s\t%s\t%s\n", m.Name, m.Addr, role); err != nil {
			return err
		}
	}
	return w.Flush()
}

func compactCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("compact", " REVISION", "Discards the history before a revision. Nodes also compact automatically when the history is large.", stderr)
	var c client
	c.addClientFlags(f, false)
	if err := parseCommandArgs(f, args, 1, 1); err != nil {
		return err
	}
	if _, err := strconv.ParseUint(f.Arg(0), 10, 64); err != nil {
		return &exitError{exitUsage, "compact: " + err.Error()}
	}
	resp, err := c.sendRequest(ctx, http.MethodPost, "/compact", url.Values{"revision": {f.Arg(0)}}, nil)
	return copyResponse(stdout, resp, err)
}

func hashCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("hash", "", "Prints a hash of all keys, and its revision. It is equal on all nodes, which also compare hashes automatically.", stderr)
	var c client
	c.addClientFlags(f, false)
	revision := f.Uint64("revision", 0, "hash the keys at this `revision`; 0: now")
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}
	resp, err := c.sendRequest(ctx, http.MethodGet, "/hash", url.Values{"revision": {strconv.FormatUint(*revision, 10)}}, nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var hash string
	if _, err := fmt.Fscan(resp.Body, &hash, revision); err != nil {
		return fmt.Errorf("the node's answer: %w", err)
	}
	return c.printResult(stdout, fields{"hash": hash, "revision": *revision}, "%s\t%d\n", hash, *revision)
}

// newColumnWriter aligns columns.
func newColumnWriter(w io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(w, 0, 8, 2, ' ', 0) }

func statusCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("status", "", "Prints a node's statistics and peers as JSON.", stderr)
	var c client
	c.addClientFlags(f, false)
	if err := parseCommandArgs(f, args, 0, 0); err != nil {
		return err
	}
	resp, err := c.sendRequest(ctx, http.MethodGet, "/status", url.Values{}, nil)
	return copyResponse(stdout, resp, err)
}
