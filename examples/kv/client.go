package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/clusterparts/clusterparts/raftstore"
)

// client sends requests to the first node that answers.
type client struct {
	output
	timeout   time.Duration
	servers   string
	certs, as string
	local     bool

	http *http.Client // created on first use
}

func (c *client) addClientFlags(f *flag.FlagSet, reads bool) {
	f.StringVar(&c.servers, "server", "127.0.0.1:8001", "`addresses` (-http) of nodes, comma-separated; the first that answers is used")
	f.StringVar(&c.certs, "certs", "", "`folder` with ca.crt and this user's certificate, for nodes that have -certs too")
	f.StringVar(&c.as, "as", "admin", "this user's `name`: -certs has NAME.crt and NAME.key")
	f.DurationVar(&c.timeout, "timeout", requestTimeout, "how long to wait for each node's answer; a read then tries the next one")
	c.addOutputFlag(f)
	if reads {
		f.BoolVar(&c.local, "local", false, "read the node's local copy, which may be stale; works without a leader")
	}
}

// initHTTPClient creates the HTTP client. A command sends too few requests to reuse connections.
func (c *client) initHTTPClient() error {
	if c.timeout <= 0 {
		return &exitError{exitUsage, fmt.Sprintf("-timeout is %v; must be positive", c.timeout)}
	}
	t := &http.Transport{DisableKeepAlives: true}
	if c.certs != "" {
		cfg, err := loadCerts(c.certs, c.as, func(cert, key, ca string) (*tls.Config, error) { return raftstore.LoadTLS(cert, key, ca, nil) })
		if err != nil {
			return err
		}
		t.TLSClientConfig = cfg
	}
	c.http = &http.Client{Transport: t}
	return nil
}

// sendRequest sends a request. Any status other than 200 is an error.
func (c *client) sendRequest(ctx context.Context, method, path string, query url.Values, body []byte) (*http.Response, error) {
	if c.http == nil {
		if err := c.initHTTPClient(); err != nil {
			return nil, err
		}
	}
	if c.local {
		query.Set("local", "true")
	}
	query.Set("timeout", (c.timeout - c.timeout/10).String()) // the node gives up first, as it can tell why
	repeatable := method == http.MethodGet || method == http.MethodPut && path == "/lease"
	var errs []error
	for server := range strings.SplitSeq(c.servers, ",") {
		req, err := http.NewRequestWithContext(ctx, method, c.serverURL(server)+path+"?"+query.Encode(), bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		resp, sent, err := c.askServer(req, path)
		switch {
		case err != nil && sent && !repeatable: // at another node it could be applied a second time
			return nil, &exitError{exitUnknownOutcome, fmt.Sprintf("%s: %v; the request may or may not have been applied", server, err)}
		case err != nil:
		case resp.StatusCode == http.StatusServiceUnavailable, repeatable && resp.StatusCode == http.StatusInternalServerError:
			err = responseError(resp)
		default:
			return resp, responseError(resp)
		}
		if errs = append(errs, fmt.Errorf("%s: %w", server, err)); ctx.Err() != nil {
			break
		}
	}
	return nil, errors.Join(errs...)
}

func (c *client) serverURL(server string) string {
	switch server = strings.TrimSuffix(server, "/"); {
	case strings.Contains(server, "://"):
		return server
	case c.certs != "":
		return "https://" + server
	}
	return "http://" + server
}

// askServer sends a request to one node, and reports whether it may have arrived. Except for streams it reads the whole answer,
// so that nothing has been printed if the node fails halfway.
func (c *client) askServer(req *http.Request, path string) (_ *http.Response, sent bool, _ error) {
	mayIdle := path == "/watch" || path == "/lock"
	ctx, timer := cancelOnSilence(req.Context(), c.timeout)
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}
	if mayIdle {
		trace.GotFirstResponseByte = func() { timer.Stop() }
	}
	resp, err := c.http.Do(req.WithContext(httptrace.WithClientTrace(ctx, trace)))
	if err != nil {
		timer.endRequest()
		return nil, connected.Load(), errors.Unwrap(err) // without the URL
	}
	resp.Body = timedBody{resp.Body, timer, mayIdle}
	if mayIdle || path == "/backup" {
		return resp, true, nil
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	resp.Body = io.NopCloser(bytes.NewReader(answer))
	return resp, true, err
}

func responseError(resp *http.Response) error {
	if resp.StatusCode == http.StatusOK {
		return nil
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if err != nil {
		return err
	}
	e := &exitError{exitFailure, strings.TrimSpace(string(b))}
	switch resp.StatusCode {
	case http.StatusBadRequest:
		e.code = exitUsage
	case http.StatusForbidden:
		e.code = exitDenied
	case http.StatusNotFound:
		e.code = exitNotFound
	case http.StatusConflict:
		e.code = exitConflict
	case http.StatusGatewayTimeout:
		e.code = exitUnknownOutcome
	}
	return e
}

// copyResponse copies the response body to w.
func copyResponse(w io.Writer, resp *http.Response, err error) error {
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(w, resp.Body)
	return err
}

// decodeJSONResponse parses a JSON response.
func decodeJSONResponse(resp *http.Response, to any) error {
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err == nil {
		err = json.NewDecoder(bytes.NewReader(b)).Decode(to)
	}
	if err != nil {
		return fmt.Errorf("the node's answer: %w", err)
	}
	return nil
}
