package shards

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
)

// tenureHeader marks a forwarded request. It has a value for each group that has forwarded it: the group's prefix, the
// shard, and the token that the sender has found, as in "/shards/counters/ 7 1042".
const tenureHeader = "Shard-Tenure"

// Handler returns a handler that brings each request to the [Held.Serve] of its key's shard, on this member or on
// another. key finds the key in a request. Every member needs the same handlers, since middleware runs on the member
// that a request reaches, and again on the owner.
//
// A request waits up to Config.MaxWait for its shard to be served, so a planned move fails none. It is never served
// twice. The status is 503 if no owner has served it, so that the client may send it again, and 502 if one may have;
// for gRPC those are Unavailable and Unknown. Config.Logger gets the cause.
//
// Authenticate the client first: the owner sees the client's URL, Host and headers, but the address and certificate of
// the member that has forwarded the request. The status is 500 if key or a middleware has used up the body, or if the
// owner finds another key.
//
// A forwarded response ends soon after its owner has gone, and one of unknown length also within 5 s of the
// start of [http.Server.Shutdown].
func (g *Group) Handler(key func(*http.Request) string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if key == nil {
			http.Error(w, "shards: Handler has no function for the key", http.StatusInternalServerError)
			return
		}

		d := &delivery{Group: g, w: w, r: r, shard: g.ShardOf(key(r)), isOfHandler: true, serving: g.shutdownOf(r)}
		defer d.leaveTransit()

		if gate := d.findGate(); gate != nil {
			d.leaveTransit()
			d.serveLocally(gate)
		}
	})
}

// Route brings an HTTP request to the owner of a key, for a service that keeps no state in memory: unlike
// [Group.Handler], it neither waits for the function of [Group.Run], nor holds up a move. If the owner is this member,
// Route returns its tenure, and the caller serves the request. Otherwise Route forwards the request to the owner's
// Member.Addr, writes the response, and returns false.
//
// ctx limits the wait for an owner, and the whole of a forwarded request. That also ends soon after its owner has been
// replaced, unless the response is just finishing. A request is never served twice, and the statuses are those of
// Handler. Call Route before you read the body, and after you have authenticated the client.
func (g *Group) Route(ctx context.Context, w http.ResponseWriter, r *http.Request, key string) (held *Held, ok bool) {
	d := &delivery{Group: g, w: w, r: r, shard: g.ShardOf(key)}
	defer d.leaveTransit()

	if d.accept() {
		held = d.findOwner(ctx, ctx)
	}
	return held, held != nil
}

// delivery is a request on its way to an owner.
type delivery struct {
	*Group
	w           http.ResponseWriter
	r           *http.Request
	shard       int
	isOfHandler bool            // and not of Route
	serving     context.Context // for Handler: ends when the server's Shutdown begins

	sentFor     uint64 // the token for which another member has forwarded it, or 0
	isInTransit bool
	body        *forwardedBody // from the first attempt to forward it
}

// findGate returns the gate that has admitted the request, or nil if the request has its response.
func (d *delivery) findGate() *gate {
	if !d.accept() {
		return nil
	}

	waiting, cancel := context.WithTimeout(d.r.Context(), d.maxWait)
	defer cancel()

	for {
		held := d.findOwner(waiting, d.r.Context())
		if held == nil {
			return nil
		}

		d.enterTransit()
		if gate := held.awaitAdmission(waiting); gate != nil {
			return gate
		}
		if err := waiting.Err(); err != nil {
			d.fail(http.StatusServiceUnavailable, "is not loaded", fmt.Errorf("waiting for Serve: %w", err))
			return nil
		}
	}
}

func (d *delivery) serveLocally(gate *gate) {
	r := d.r
	if d.sentFor != 0 { // the handler may pass the headers on, in a request for another key
		r = r.WithContext(r.Context())
		r.Header = r.Header.Clone()
		r.Header[tenureHeader] = d.otherTenures()
		if len(r.Header[tenureHeader]) == 0 {
			delete(r.Header, tenureHeader)
		}
	}

	if isUnanswered := gate.serve(d.w, r); isUnanswered {
		if r.ProtoMajor < 2 { // its reads were interrupted
			d.w.Header().Set("Connection", "close")
		}
		d.fail(http.StatusBadGateway, "has gone before the response", errCutOff)
	}
}

// accept responds to the mistakes of a handler that would work on one member, and give wrong results on several.
func (d *delivery) accept() bool {
	if d.r.Method == "PRI" { // a member asks for HTTP/2, which this server lacks
		http.Error(d.w, "HTTP/2 is not supported", http.StatusHTTPVersionNotSupported)
		return false
	}

	if err := d.checkRequest(); err != nil {
		d.failForMistake(err)
		return false
	}

	if d.sentFor != 0 {
		d.transit.restartQuietPeriod()
		d.enterTransit()
	}
	return true
}

func (d *delivery) checkRequest() error {
	if len(d.r.PostForm) > 0 || d.r.MultipartForm != nil {
		return errors.New("the handler has read the form before the request was routed")
	}

	for _, value := range d.r.Header[tenureHeader] {
		tenure, isOfGroup := strings.CutPrefix(value, d.prefix)
		if !isOfGroup {
			continue
		}

		var sentShard int
		_, err := fmt.Sscan(tenure, &sentShard, &d.sentFor)
		if err != nil || sentShard != d.shard {
			return errors.New("the member that has forwarded the request has found another key")
		}
		return checkForwardedBody(d.r)
	}
	return nil
}

// otherTenures returns the values of the request's tenureHeader that are of other groups.
func (d *delivery) otherTenures() []string {
	isOwn := func(value string) bool { return strings.HasPrefix(value, d.prefix) }
	return slices.DeleteFunc(slices.Clone(d.r.Header[tenureHeader]), isOwn)
}

// findOwner returns this member's tenure, or nil if the request has its response.
func (d *delivery) findOwner(waiting, forwarding context.Context) *Held {
	var outdated *view
	for {
		v, owner, err := d.awaitOwner(waiting, outdated)
		switch {
		case err != nil:
			d.fail(http.StatusServiceUnavailable, "has no owner", err)
			return nil
		case owner.Held != nil:
			d.restoreBody()
			return owner.Held
		case owner.Token == d.sentFor: // each further hop has a higher token, so a wrong Addr makes no circle
			err := fmt.Errorf("a forwarded request has reached another member than %s at %q", owner.Name, owner.Addr)
			d.fail(http.StatusServiceUnavailable, "has moved", err)
			return nil
		}

		if d.body == nil {
			d.body, err = newForwardedBody(d.r)
			if err != nil {
				d.failForMistake(err)
				return nil
			}
		}

		unsent := d.forward(forwarding, v, owner)
		if unsent == nil {
			return nil
		}
		if !d.isOutdated(waiting, v, owner) {
			d.fail(http.StatusServiceUnavailable, "has an owner that cannot be reached", unsent)
			return nil
		}
		outdated = v
	}
}

// restoreBody gives back what an attempt to forward the request has read ahead.
func (d *delivery) restoreBody() {
	if d.body != nil {
		d.r.Body = struct {
			io.Reader
			io.Closer
		}{d.body.rest, d.r.Body}
		d.body = nil
	}
}

var errNoSuccessor = errors.New("this member has stopped, and no other takes the shard")

// awaitOwner waits for an owner that is to stay, in another view than the outdated one.
func (d *delivery) awaitOwner(ctx context.Context, outdated *view) (v *view, owner Owner, _ error) {
	var hopeless error
	err := d.await(ctx, func() bool {
		v = d.view.Load()
		target, isOwned := v.plan.targets[d.shard], false
		owner, isOwned = d.ownerIn(v, d.shard)

		// The sender can hear of a new tenure before its owner does. A false token only makes its request wait.
		isCurrent := isOwned && owner.Token >= d.sentFor && v != outdated
		if isCurrent && (owner.Held != nil || owner.Name == target && v.takesShards(target)) {
			return true
		}

		if v.takesShards(target) {
			d.enterTransit()
			return false
		}

		// Nobody is about to take the shard, so a stop does not wait for this request.
		d.leaveTransit()
		if d.isOfHandler && d.isLeaving.Load() {
			hopeless = errNoSuccessor
		}
		return hopeless != nil
	})

	if err := errors.Join(err, hopeless); err != nil {
		return nil, Owner{}, fmt.Errorf("shards: waiting for an owner of shard %d: %w", d.shard, err)
	}
	return v, owner, nil
}

func (d *delivery) enterTransit() {
	if !d.isInTransit {
		d.isInTransit = true
		d.transit.requests.Add(1)
	}
}

func (d *delivery) leaveTransit() {
	if d.isInTransit {
		d.isInTransit = false
		d.transit.requests.Add(-1)
	}
}

func (d *delivery) failForMistake(mistake error) {
	d.fail(http.StatusInternalServerError, "cannot be served: "+mistake.Error(), mistake)
}

// fail keeps the cause from the client, since it has the members' addresses.
func (d *delivery) fail(status int, state string, cause error) {
	// gRPC takes both 502 and 503 for Unavailable, which its clients send again. It takes 500 for Unknown.
	if status == http.StatusBadGateway && strings.HasPrefix(d.r.Header.Get("Content-Type"), "application/grpc") {
		status = http.StatusInternalServerError
	}

	d.counters.failedRequests.Add(1)
	d.log.Warn("cannot route a request", "shard", d.shard, "status", status, "error", cause)
	http.Error(d.w, fmt.Sprintf("shard %d %s", d.shard, state), status)
}
