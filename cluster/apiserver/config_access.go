package apiserver

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	kubevalidation "k8s.io/apimachinery/pkg/util/validation"

	"github.com/clusterparts/clusterparts/internal/validation"
)

// Limits apply on each server to each user, except to members of "system:masters". Each pod counts as a user of its
// own. A request beyond a limit gets the status 429 with Retry-After, which Kubernetes' clients obey. Each limit is 1
// to 1,000,000, or -1 for no limit.
type Limits struct {
	// Rate is the number of requests per second. A burst may have twice as many requests. Default 500.
	Rate int
	// Requests is the number of concurrent requests, not counting streams. Default 100.
	Requests int
	// Streams is the number of concurrent watches, logs and connections to pods. Default 1,000.
	Streams int
	// AnonymousRate is the number of requests per second from each IP address. Health checks and requests without valid
	// credentials are counted separately. Default 50.
	AnonymousRate int
	// AnonymousConnections is the number of connections to Config.Listen that each IP address may have open before they
	// have carried a request with valid credentials. One more connection closes the oldest. Default 512.
	AnonymousConnections int
}

func (cfg *Config) checkAccess(errs *validation.FieldErrors) {
	check := func(name string, limit *int, byDefault int) {
		*limit = cmp.Or(*limit, byDefault)
		if *limit < -1 || *limit > 1_000_000 {
			errs.Addf("Limits."+name, "is %d; must be 1 to 1000000, or -1", *limit)
		}
	}

	check("Rate", &cfg.Limits.Rate, 500)
	check("Requests", &cfg.Limits.Requests, 100)
	check("Streams", &cfg.Limits.Streams, 1000)
	check("AnonymousRate", &cfg.Limits.AnonymousRate, 50)
	check("AnonymousConnections", &cfg.Limits.AnonymousConnections, 512)

	cfg.Hosts = slices.Clone(cfg.Hosts)
	for i, host := range cfg.Hosts {
		_, err := netip.ParseAddr(host)
		if err != nil && len(kubevalidation.IsDNS1123Subdomain(strings.ToLower(host))) > 0 {
			errs.Addf(fmt.Sprintf("Hosts[%d]", i), "is %.80q; must be a DNS name or an IP address, without a port",
				host)
		}
	}
}
