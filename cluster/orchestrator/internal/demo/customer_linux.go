package demo

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"
)

// customer orders from outside the cluster, one request at a time.
type customer struct {
	client    http.Client
	sent      int
	confirmed []string
}

func (c *customer) request(ctx context.Context, method, path string) (version, body string, err error) {
	request, err := http.NewRequestWithContext(ctx, method, "http://shop.example.com"+path, nil)
	if err != nil {
		return "", "", err
	}

	response, err := c.client.Do(request)
	if err != nil {
		return "", "", err
	}
	defer response.Body.Close()

	text, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s %s: %s", method, request.URL, response.Status)
	}

	return response.Header.Get("Version"), string(text), err
}

func (c *customer) order(ctx context.Context) error {
	c.sent++
	path := fmt.Sprint("/orders/", c.sent)
	_, _, err := c.request(ctx, http.MethodPost, path)
	if err == nil {
		c.confirmed = append(c.confirmed, path)
	}
	return err
}

// orderUntil repeats no order that fails.
func (c *customer) orderUntil(ctx context.Context, done <-chan struct{}) (sent int, failures []error) {
	for sent = 1; ; sent++ {
		if err := c.order(ctx); err != nil {
			failures = append(failures, err)
		}
		select {
		case <-done:
			return sent, failures
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func (c *customer) verifyOrders(ctx context.Context, wantedVersion string) error {
	version, body, err := c.request(ctx, http.MethodGet, "/orders")
	if err != nil {
		return err
	} else if version != wantedVersion {
		return fmt.Errorf("version %q answers, and not %q", version, wantedVersion)
	}

	stored := slices.Sorted(strings.FieldsSeq(body))
	for _, order := range c.confirmed {
		if _, found := slices.BinarySearch(stored, order); !found {
			return fmt.Errorf("%s was confirmed, and is not in the database", order)
		}
	}

	return nil
}
