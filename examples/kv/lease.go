package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
	"github.com/clusterparts/clusterparts/raftstore/client"
)

// leaseInfo is a lease in a response.
type leaseInfo struct {
	ID   int64    `json:"id"`
	TTL  string   `json:"ttl"`
	Left string   `json:"left"`
	Keys []string `json:"keys,omitempty"`
}

// leaseCommand has four commands: grant, list, keep and revoke.
func leaseCommand(ctx context.Context, args []string, _ io.Reader, stdout, stderr io.Writer) error {
	f := newCommandFlags("lease", " grant TTL | list | keep ID | revoke ID", `Keys that are attached to a lease (put -lease) are deleted when the lease expires.

  grant TTL   make one, of a duration such as 30s, and print its ID
  list        print all, with their remaining TTL and their keys
  keep ID     keep one alive, until interrupted
  revoke ID   end one, and delete its keys`, stderr)

	var c clientFlags
	c.register(f, false)
	if len(args) == 0 {
		f.Usage()
		return &exitError{exitUsage, "lease: choose grant, list, keep or revoke"}
	}

	if err := parseCommandArgs(f, args, 1, 2); err != nil {
		return err
	}

	what, arg := f.Arg(0), f.Arg(1)
	if what == "list" && arg == "" {
		return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
			return c.printLeases(ctx, stdout, store)
		})
	}

	if what == "grant" && arg != "" {
		ttl, err := time.ParseDuration(arg)
		if err != nil {
			return &exitError{exitUsage, "lease: " + err.Error()}
		}

		return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error {
			l, err := store.GrantLease(ctx, 0, ttl)
			if err != nil {
				return err
			}
			return c.printResult(stdout, newLeaseInfo(l), "%d\n", l.ID)
		})
	}

	if what != "keep" && what != "revoke" || arg == "" {
		return &exitError{exitUsage, "lease: see kv lease -h"}
	}

	id, err := parseLeaseID(arg)
	if err != nil {
		return &exitError{exitUsage, err.Error()}
	}
	if what == "revoke" {
		return c.runRequest(ctx, func(ctx context.Context, store *client.Client) error { return store.Revoke(ctx, id) })
	}

	err = c.runStream(ctx, func(store *client.Client) error { return c.keepLeaseAlive(ctx, stdout, store, id) })
	if ctx.Err() != nil {
		return nil // interrupted
	}

	return err
}

func newLeaseInfo(l raftstore.LeaseInfo) leaseInfo {
	return leaseInfo{ID: int64(l.ID), TTL: l.TTL.String(), Left: l.Left.Round(time.Second).String()}
}

// leaseReader is a store or a client.
type leaseReader interface {
	Leases(context.Context) ([]raftstore.LeaseID, error)
	TimeToLive(context.Context, raftstore.LeaseID) (raftstore.LeaseInfo, error)
	LeaseKeys(context.Context, raftstore.LeaseID) ([]string, error)
}

func listLeases(ctx context.Context, store leaseReader) ([]leaseInfo, error) {
	ids, err := store.Leases(ctx)
	all := []leaseInfo{}
	for _, id := range ids {
		l, err := store.TimeToLive(ctx, id)
		info := newLeaseInfo(l)
		if err == nil {
			info.Keys, err = store.LeaseKeys(ctx, id)
		}

		if err == nil {
			all = append(all, info)
		} else if !errors.Is(err, raftstore.ErrNoLease) { // or it has just ended
			return nil, err
		}
	}

	return all, err
}

func (o output) printLeases(ctx context.Context, stdout io.Writer, store leaseReader) error {
	all, err := listLeases(ctx, store)
	for _, l := range all {
		err := o.printResult(stdout, l, "%d\t%s of %s\t%s\n", l.ID, l.Left, l.TTL, strings.Join(l.Keys, " "))
		if err != nil {
			return err
		}
	}
	return err
}

// keepLeaseAlive renews a lease three times per TTL. A renewal waits for as long as there is no leader.
func (o output) keepLeaseAlive(
	ctx context.Context, stdout io.Writer, store *client.Client, id raftstore.LeaseID,
) error {
	l, err := store.KeepAlive(ctx, id)
	if err == nil {
		err = o.printResult(stdout, newLeaseInfo(l), "keeping %d alive, %s at a time\n", l.ID, l.TTL)
	}

	for err == nil {
		select {
		case <-time.After(l.TTL / 3):
		case <-ctx.Done():
		}
		l, err = store.KeepAlive(ctx, id)
	}

	return err
}
