package image

import (
	"errors"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"sync"
	"time"
)

const (
	// longestRetryAfter bounds what one answer can cost. Docker Hub names up to six hours, although its window moves on
	// meanwhile.
	longestRetryAfter  = 15 * time.Minute
	shortestRetryAfter = time.Second
	// shortWait is the longest Retry-After that a pull waits for, instead of failing.
	shortWait = 5 * time.Second
)

// A BackoffError is a failure after which the store does not ask the registry for some time. Either the registry has
// asked for that, or the pull has [PullOptions].Backoff.
type BackoffError struct {
	Until time.Time // when the registry is asked again
	// Repeated means that the failure is an earlier call's, so this call has not reached the registry.
	Repeated bool
	Err      error // the failure
}

// Error returns the text of Err.
func (e *BackoffError) Error() string { return e.Err.Error() }

// Unwrap returns Err.
func (e *BackoffError) Unwrap() error { return e.Err }

// throttle sends nothing for an account to a host that has asked that account for a pause. As a transport it also
// covers token servers and the targets of redirects.
type throttle struct {
	mu     sync.Mutex
	pauses map[pauseKey]refusal
}

// account is a login at a registry. Registries limit the rate of each account, so one that is used up must not hold up
// the others.
type account struct {
	registry string
	login    string // the fingerprint of a caller's credential, machineAccount or noAccount
}

const (
	machineAccount = ""
	noAccount      = "none"
)

type pauseKey struct {
	host string // a transportKey
	account
}

// throttled is the transport of a throttle for one account.
type throttled struct {
	*throttle
	account account
	next    http.RoundTripper
}

func (t throttled) RoundTrip(request *http.Request) (*http.Response, error) {
	host := request.URL.Host
	key := pauseKey{transportKey(host), t.account}
	if err := t.check(key); err != nil {
		if request.Body != nil {
			request.Body.Close()
		}
		return nil, err
	}

	response, err := t.next.RoundTrip(request)
	if err != nil {
		return nil, err
	}

	// A transport of the caller's may leave these out.
	if response.Request == nil {
		response.Request = request
	}
	if response.Body == nil {
		response.Body = http.NoBody
	}

	wait, isNamed := retryAfter(response.Header, time.Now())
	status := response.StatusCode
	if status != http.StatusTooManyRequests && (status != http.StatusServiceUnavailable || !isNamed) {
		return response, nil
	}
	defer response.Body.Close()

	answer := fmt.Errorf("%w: %s", ErrRateLimited, describeAnswer(printable(host), status, readReasons(response)))
	if isNamed {
		answer = fmt.Errorf("%w; it is not asked again for %v", answer, wait)
	}

	return nil, t.pause(key, wait, answer)
}

func (t *throttle) check(key pauseKey) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pauses[key].repeat()
}

// pause notes a host's answer. A wait of 0 stands for the usual backoff.
func (t *throttle) pause(key pauseKey, wait time.Duration, answer error) error {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.pauses == nil {
		t.pauses = map[pauseKey]refusal{}
	}
	maps.DeleteFunc(t.pauses, func(_ pauseKey, r refusal) bool { return r.isForgotten() })

	// Requests that were on their way together count as one refusal.
	r := t.pauses[key]
	switch until := time.Now().Add(wait); {
	case wait > 0 && until.After(r.until):
		r.until, r.err = until, answer
	case wait == 0 && r.repeat() == nil:
		r = r.followedBy(answer)
	}

	t.pauses[key] = r
	return &BackoffError{Until: r.until, Err: r.err}
}

// retryAfter reads the header Retry-After, which has seconds or a date (RFC 9110, section 10.2.3). A date is compared
// with the server's own clock, if the server tells it.
func retryAfter(header http.Header, now time.Time) (wait time.Duration, found bool) {
	text := header.Get("Retry-After")
	seconds, err := strconv.ParseUint(text, 10, 32)
	wait = time.Duration(seconds) * time.Second

	if errors.Is(err, strconv.ErrSyntax) {
		date, err := http.ParseTime(text)
		if err != nil {
			return 0, false
		}
		if sent, err := http.ParseTime(header.Get("Date")); err == nil {
			now = sent
		}
		wait = date.Sub(now)
	}

	return min(max(wait, shortestRetryAfter), longestRetryAfter), true
}
