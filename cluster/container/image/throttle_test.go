package image

import (
	"net/http"
	"testing"
	"time"
)

func FuzzRetryAfter(f *testing.F) {
	f.Add("120", "")
	f.Add("Mon, 02 Jan 9999 15:04:05 GMT", "Mon, 02 Jan 0001 15:04:05 GMT")
	f.Fuzz(func(t *testing.T, value, date string) {
		wait, found := retryAfter(http.Header{"Retry-After": {value}, "Date": {date}}, time.Now())
		if found && (wait < shortestRetryAfter || wait > longestRetryAfter) || !found && wait != 0 {
			t.Errorf("%q gives %v, %v", value, wait, found)
		}
	})
}
