module example.com/released

go 1.26.0

require (
	github.com/clusterparts/clusterparts v0.0.0
	github.com/clusterparts/clusterparts/prom v0.0.0
	github.com/miekg/dns v1.1.73
	github.com/prometheus/client_golang v1.25.0
)

// run.sh puts another checkout here, and its go.sum beside.
replace (
	github.com/clusterparts/clusterparts => ../../../..
	github.com/clusterparts/clusterparts/prom => ../../../../prom
)
