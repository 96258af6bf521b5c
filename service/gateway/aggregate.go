package gateway

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"strconv"
	"sync"
	"time"
)

// Aggregate sends a request to several backends at once, and answers with their JSON in one object. The route's Retry
// and Timeouts apply to each part. Each part gets the request's method and body, which must fit Limits.ReplayBytes; set
// Match.Method to allow only GET. No header of a part's response is passed on, and the result forbids caching, since
// the response of a part might forbid caching.
type Aggregate struct {
	Parts    []Part
	MaxBytes int64 // of each part's response; default 1 MiB
}

// Part is one of the requests of an [Aggregate]. A part fails unless its answer has status 200 to 299 and is JSON or
// empty.
type Part struct {
	// Key is the member of the result that gets the part's response. If Key is empty, the response must be an object,
	// and its members go into the result. Of two members with the same name, the member from the later part stays.
	Key string

	Backend Backend       // its Rewrite says which path is asked for
	Timeout time.Duration // with all retries; default: none

	// Optional lets the request succeed without this part. The part's member is then null, and [HeaderFailedParts]
	// names the part. If a required part fails, or all parts fail, the client gets the failed part's status if that is
	// 400 to 499, and otherwise a status from 500 to 504.
	Optional bool
}

// HeaderFailedParts lists the optional parts that are missing from an aggregated response, by Key or else by index.
const HeaderFailedParts = "X-Failed-Parts"

type aggregate struct {
	parts    []part
	maxBytes int64
}

type part struct {
	key, label string
	backend    backend
	timeout    time.Duration
	optional   bool
}

func (c *compiler) compileAggregate(spec *Aggregate, matches []Match) *aggregate {
	if spec == nil {
		return nil
	}
	defer c.prefixFaults(len(c.Faults), "Aggregate", noIndex)

	checkQuantity(c, "MaxBytes", spec.MaxBytes)
	if len(spec.Parts) == 0 {
		c.Add("Parts", "must not be empty")
	}

	a, keys := &aggregate{maxBytes: min(cmp.Or(spec.MaxBytes, 1<<20), math.MaxInt64-1)}, map[string]bool{}
	for i := range spec.Parts {
		p, faults := &spec.Parts[i], len(c.Faults)
		b := c.compileBackend(&p.Backend, matches, streamKind{})
		if p.Backend.ResponseHeaders != nil {
			c.Add("ResponseHeaders", "has no effect: the headers of a part's response are not passed on")
		}

		c.prefixFaults(faults, "Backend", noIndex)
		checkQuantity(c, "Timeout", p.Timeout)
		if p.Key != "" && (keys[p.Key] || !isToken(p.Key)) {
			c.Add("Key", "must be unique, and without spaces and separators")
		}

		keys[p.Key] = true
		a.parts = append(a.parts, part{p.Key, cmp.Or(p.Key, strconv.Itoa(i)), b, p.Timeout, p.Optional})
		c.prefixFaults(faults, "Parts", i)
	}

	return a
}

type jsonObject = map[string]json.RawMessage

func (a *aggregate) serve(x *exchange) *refusal {
	if x.body != nil {
		if _, err := io.CopyN(io.Discard, x.body.newReader(), int64(x.body.capacity)+1); x.ctx.Err() != nil {
			return refusalOfContext(x.ctx)
		} else if !errors.Is(err, io.EOF) {
			return &refusal{http.StatusRequestEntityTooLarge, "the body exceeds Limits.ReplayBytes"}
		}
	}

	ctx, cancel := context.WithCancelCause(x.ctx)
	defer cancel(nil)

	results, failures := make([]jsonObject, len(a.parts)), make([]*refusal, len(a.parts))
	var running sync.WaitGroup
	for i := range a.parts {
		p := &a.parts[i]
		c, failure := x.newPartCall(p)
		running.Go(func() {
			if failure == nil {
				results[i], failure = p.fetch(ctx, c, a.maxBytes)
			}
			if failure == nil {
				return
			}

			failures[i] = (&refusal{failure.status, "part " + p.label}).withCause(failure)
			if !p.optional {
				cancel(&refusal{statusCancelled, failures[i].reason})
			}
		})
	}

	running.Wait()
	if x.ctx.Err() != nil && refusalOfContext(x.ctx) == errClientGone {
		return errClientGone
	}

	return a.sendMerged(x, results, failures)
}

// statusCancelled marks the parts that are given up because another has failed. It is below 500, so their endpoints are
// not blamed.
const statusCancelled = 0

// newPartCall asks for the whole JSON as it is, whatever the client would accept or has cached.
func (x *exchange) newPartCall(p *part) (*call, *refusal) {
	header := x.request.Header.Clone()
	for _, name := range [...]string{
		"Accept-Encoding", "Expect", "Range", "If-Range", "If-None-Match", "If-Modified-Since",
	} {
		delete(header, name)
	}

	header["Accept"] = []string{"application/json"}
	c, refused := x.newCall(&p.backend, header)
	if refused != nil {
		return nil, refused
	}

	c.upgrade = ""
	if c.method == http.MethodHead {
		c.method = http.MethodGet
	}

	return c, nil
}

// fetch returns the members that the part contributes.
func (p *part) fetch(ctx context.Context, c *call, maxBytes int64) (jsonObject, *refusal) {
	if p.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, p.timeout, &refusal{
			http.StatusGatewayTimeout, "its Timeout has passed",
		})
		defer cancel()
	}

	a, refused := c.sendWithRetries(ctx)
	if refused != nil {
		return nil, refused
	}
	defer a.Close()

	if a.StatusCode >= 400 && a.StatusCode < 500 {
		return nil, &refusal{a.StatusCode, "status " + strconv.Itoa(a.StatusCode)}
	} else if a.StatusCode >= 300 {
		return nil, errBadResponse.withCause(fmt.Errorf("status %d", a.StatusCode))
	}

	text, err := io.ReadAll(io.LimitReader(a, maxBytes+1))
	switch {
	case err != nil:
		return nil, a.refusalOfBodyError(err)
	case int64(len(text)) > maxBytes:
		return nil, errBadResponse.withCause(errors.New("it exceeds MaxBytes"))
	case len(bytes.TrimSpace(text)) == 0:
		text = []byte("null")
	}

	members := jsonObject{}
	if p.key == "" {
		err = json.Unmarshal(text, &members)
	} else {
		members[p.key] = text
		if !json.Valid(text) {
			err = errors.New("it is not JSON")
		}
	}

	if err != nil {
		return nil, errBadResponse.withCause(err)
	}

	return members, nil
}

func (a *aggregate) sendMerged(x *exchange, results []jsonObject, failures []*refusal) *refusal {
	merged := jsonObject{}
	var missing []string
	for i, p := range a.parts {
		switch failure := failures[i]; {
		case failure == nil:
			maps.Copy(merged, results[i])
		case !p.optional && failure.status != statusCancelled:
			return failure
		default:
			missing, x.reason = append(missing, p.label), failure.reason
			if p.key != "" {
				merged[p.key] = nil
			}
		}
	}

	if len(missing) == len(a.parts) {
		return failures[0]
	}

	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(merged); err != nil {
		return errBadResponse.withCause(err)
	}
	if limit := x.route.maxResponseBody; limit > 0 && int64(text.Len()) > limit {
		return errResponseTooLarge
	}

	h := x.out.Header()
	h["Content-Type"], h["Content-Length"] = []string{"application/json"}, []string{strconv.Itoa(text.Len())}

	h["Cache-Control"] = []string{"no-store"}
	if len(missing) > 0 {
		h[HeaderFailedParts] = missing
	}

	if _, err := x.out.Write(text.Bytes()); err != nil {
		return refusalOfContext(x.ctx)
	}

	return nil
}
