package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"

	"github.com/clusterparts/clusterparts/internal/retry"
)

const (
	scrapedPods = 100
	// scrapes span a minute, so that they include our node's counts of the pods' files.
	scrapes        = 6
	scrapeInterval = 10 * time.Second // that of kube-prometheus-stack for cAdvisor
	// scrapeAftermath is part of a scrape's time, for what a node does after it has answered.
	scrapeAftermath = 500 * time.Millisecond
)

var scrapedPaths = []string{"/metrics", "/metrics/cadvisor", "/metrics/resource"}

func measureScrapes(ctx context.Context) (workRound, error) {
	var names []string
	for i := range scrapedPods {
		names = append(names, fmt.Sprint("scraped-", i))
	}

	return compareWork(ctx, names, (*podMachine).measureScrape)
}

// measureScrape returns the CPU that a scrape adds to that of the idle machine. So it leaves out what cAdvisor measures
// in the background, whether or not anybody scrapes, and includes all that our node measures.
func (m *podMachine) measureScrape(ctx context.Context) (float64, error) {
	// Each side makes its own certificate.
	transport := &http.Transport{DialContext: m.net.DialContext, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	defer transport.CloseIdleConnections()

	retry.Sleep(ctx, idlePeriod) // until cAdvisor has seen all containers; if ctx has ended, the next step fails
	idleTime, idleCPU, err := m.timeWork(func() error { retry.Sleep(ctx, idlePeriod); return ctx.Err() })
	if err != nil {
		return 0, err
	}

	if err := scrapeNode(ctx, transport); err != nil { // the handshake and the login
		return 0, err
	}

	total := 0.0
	for range scrapes {
		retry.Sleep(ctx, scrapeInterval)

		took, cpu, err := m.timeWork(func() error {
			defer retry.Sleep(ctx, scrapeAftermath)
			return scrapeNode(ctx, transport)
		})
		if err != nil {
			return 0, err
		}

		total += cpu - idleCPU/idleTime*took
	}

	return max(total/scrapes, 0), nil
}

// scrapeNode accepts gzip, as Prometheus does, and checks that the answer has each container.
func scrapeNode(ctx context.Context, transport *http.Transport) error {
	for _, path := range scrapedPaths {
		text, err := fetchMetrics(ctx, transport, path)
		if err != nil {
			return fmt.Errorf("scraping %s: %w", path, err)
		}

		found := strings.Count(text, "\n"+`container_memory_working_set_bytes{container="main",`)
		if path != "/metrics" && found != scrapedPods {
			return fmt.Errorf("%s has the memory of %d containers; want %d", path, found, scrapedPods)
		}
	}

	return nil
}

func fetchMetrics(ctx context.Context, transport *http.Transport, path string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://127.0.0.1:10250"+path, nil)
	if err != nil {
		return "", err
	}
	request.Header.Set("Authorization", "Bearer bench")

	response, err := transport.RoundTrip(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s", response.Status, outputTail(text))
	}

	return string(text), err
}
