package rpc

// A session is the connection of a client that is not a node. It carries many calls at once, in the frames of frame.go.
// A call has one request, and one or more messages in reply. These are split into fragments, and a call may have only
// sessionWindow bytes unread, so that neither a large reply nor a slow reader holds up the other calls.
const (
	frameRequest = 1 // from the client: the kind of the call, and its arguments
	frameCancel  = 2 // from the client: end the call; its last message still comes
	frameCredit  = 3 // from the client: uvarint, the bytes of the call that it has read
	frameNudge   = 4 // from the client: see ServerCall.Nudges
	frameAbandon = 5 // from the client: end the call, and send no more of it

	// A client sends these only to a server that has announced them: see ServerStatus.AppendTo.
	frameRequestPart  = 6 // the beginning or the middle of a request; one request at a time is sent in parts
	frameTimedRequest = 7 // uvarint, the nanoseconds until the call's deadline; then as frameRequest

	frameFragment = 16 // from the server: the beginning or the middle of a message
	frameMessage  = 17 // from the server: the end of a message
	frameLast     = 18 // from the server: the end of the call's last message
	frameBusy     = 19 // from the server: the call was not begun
	frameLeave    = 20 // from the server: it is about to stop
	frameProgress = 21 // from the server: requests are arriving; see progressReader

	maxFragment   = 32 << 10
	sessionWindow = 256 << 10
	sessionBuffer = 16 << 10 // for reading

	// MaxRequest bounds the arguments of a call, in bytes.
	MaxRequest = maxFrame - 1
)

// The kinds of calls that this package knows. The others are in package raftstore.
const (
	// CallStatus returns a ServerStatus. Its argument is a uvarint: the nanoseconds for which the server tries to
	// become ready.
	CallStatus = 0
	// CallLeases renews leases.
	CallLeases = 11
)

// sessionLoad limits the calls that run. Both sides count, so that a client does not send what would be refused.
type sessionLoad struct {
	calls, requestBytes int
	isGuest             bool // only the server knows
}

// isVital reports whether this is a call by which a client keeps its leases, or finds out that it should leave.
func isVital(call byte) bool { return call == CallStatus || call == CallLeases }

// tryAdd leaves room for the vital calls.
func (l *sessionLoad) tryAdd(request []byte) bool {
	maxCalls, maxBytes := 1<<16, 32<<20
	if l.isGuest {
		maxCalls, maxBytes = guestCalls, guestRequestBytes
	}
	if isVital(request[0]) {
		maxCalls, maxBytes = 2*maxCalls, 2*maxBytes
	}
	if l.calls >= maxCalls || l.requestBytes >= maxBytes {
		return false
	}

	l.calls, l.requestBytes = l.calls+1, l.requestBytes+len(request)
	return true
}

func (l *sessionLoad) removeCall(requestBytes int) {
	l.calls, l.requestBytes = l.calls-1, l.requestBytes-requestBytes
}
