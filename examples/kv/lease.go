package main

import (
	"context"
	"errors"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"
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
	var c client
	c.addClientFlags(f, false)
	if err := parseCommandArgs(f, args, 1, 2); err != nil {
		return err
	}
	what, arg := f.Arg(0), f.Arg(1)
	switch {
	case what == "grant" && arg != "":
		l, err := c.sendLeaseRequest(ctx, http.MethodPost, url.Values{"ttl": {arg}})
		if err == nil {
			err = c.printResult(stdout, l, "%d\n", l.ID)
		}
		return err
	case what == "keep" && arg != "":
		return keepLeaseAlive(ctx, &c, arg, stdout)
	case what == "revoke" && arg != "":
		resp, err := c.sendRequest(ctx, http.MethodDelete, "/lease", url.Values{"id": {arg}}, nil)
		return copyResponse(io.Discard, resp, err)
	case what == "list" && arg == "":
		resp, err := c.sendRequest(ctx, http.MethodGet, "/lease", url.Values{}, nil)
		if err != nil {
			return err
		}
		var all []leaseInfo
		if err := decodeJSONResponse(resp, &all); err != nil {
			return err
		}
		for _, l := range all {
			if err := c.printResult(stdout, l, "%d\t%s of %s\t%s\n", l.ID, l.Left, l.TTL, strings.Join(l.Keys, " ")); err != nil {
				return err
			}
		}
		return nil
	}
	return &exitError{exitUsage, "lease: see kv lease -h"}
}

func (c *client) sendLeaseRequest(ctx context.Context, method string, q url.Values) (l leaseInfo, err error) {
	resp, err := c.sendRequest(ctx, method, "/lease", q, nil)
	if err != nil {
		return l, err
	}
	return l, decodeJSONResponse(resp, &l)
}

// keepLeaseAlive renews a lease three times per TTL.
func keepLeaseAlive(ctx context.Context, c *client, id string, stdout io.Writer) error {
	announced := false
	for {
		l, err := c.sendLeaseRequest(ctx, http.MethodPut, url.Values{"id": {id}})
		var e *exitError
		switch {
		case ctx.Err() != nil:
			return nil // interrupted
		case err != nil && errors.As(err, &e) && (e.code == exitNotFound || e.code == exitDenied || e.code == exitUsage):
			return err
		}
		wait := time.Second // retry after an error: the lease may still be valid
		if ttl, bad := time.ParseDuration(l.TTL); err == nil && bad == nil {
			wait = ttl / 3
			c.timeout = min(c.timeout, wait) // a silent node must leave time to ask the next one
			if !announced {
				if err := c.printResult(stdout, l, "keeping %d alive, %s at a time\n", l.ID, l.TTL); err != nil {
					return err
				}
				announced = true
			}
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return nil
		}
	}
}
