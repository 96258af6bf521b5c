package nodeapi

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"

	"github.com/clusterparts/clusterparts/cluster/internal/base/nodelink"
)

func TestManyStrangersLeaveMostOfTheServersAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		questions := 0
		l := newLogins(func(context.Context, nodelink.Question) nodelink.Answer {
			questions++
			return nodelink.Answer{Code: http.StatusUnauthorized}
		})

		for i := range 250 {
			r := httptest.NewRequest(http.MethodGet, "https://node/metrics", nil)
			r.RemoteAddr = fmt.Sprintf("192.0.2.%d:1", i)
			r.Header.Set("Authorization", "Bearer wrong")
			l.review(r, "metrics")
		}

		if questions == 0 || questions >= 100 {
			t.Errorf("the server is asked %d times at once", questions)
		}
	})
}
