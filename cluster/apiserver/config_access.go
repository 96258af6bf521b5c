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

// Limits hold on each server, for each user but those of "system:masters". Each pod counts by itself. A request beyond
// them gets the status 429 with Retry-After, which Kubernetes' clients obey. Each is 1 to 1,000,000, or -1 for none.
type Limits struct {
	Rate     int // requests a second; twice as many may come at once. Default 500
	Requests int // at one time, but for streams. Default 100
	Streams  int // watches, logs and connections to pods at one time. Default 1,000
	// AnonymousRate is the Rate for each address, once for health checks and once for requests without valid
	// credentials. Default 50.
	AnonymousRate int
	// AnonymousConnections is how many connections to Config.Listen each address may have that have not yet had a
	// request with valid credentials. One more closes the oldest. Default 512.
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
