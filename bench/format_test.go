package main

import "testing"

func TestFormatFigure(t *testing.T) {
	for f, want := range map[float64]string{
		0:         "0",
		0.0123456: "0.0123",
		1:         "1",
		12.34:     "12.3",
		123.4:     "123",
		1234:      "1234",
		12345:     "12.3 k",
		123456:    "123 k",
		999_900:   "1 M",
		1234567:   "1.23 M",
	} {
		if got := formatFigure(f); got != want {
			t.Errorf("formatFigure(%v) = %q, want %q", f, got, want)
		}
	}
}

func TestFormatWithUnits(t *testing.T) {
	for _, tt := range []struct{ got, want string }{
		{formatQuantity(31_600, "ms"), "31.6 s"},
		{formatQuantity(1400, "ms"), "1400 ms"},
		{formatQuantity(25e6, "µs"), "25 s"},
		{formatQuantity(84_400, "B"), "84.4 KB"},
		{formatQuantity(53_200, "puts/s"), "53.2 k puts/s"},
		{formatRatio(11_640), "11,600 ×"},
		{formatRange(1.5, 2, "×"), "1.5–2 ×"},
		{formatRange(9000, 12_000, "ms"), "9000 ms–12 s"},
	} {
		if tt.got != tt.want {
			t.Errorf("got %q, want %q", tt.got, tt.want)
		}
	}
}

func TestFormatThousands(t *testing.T) {
	for n, want := range map[int]string{0: "0", 999: "999", 1_000: "1,000", 30_000: "30,000", 1_002_003: "1,002,003"} {
		if got := formatThousands(n); got != want {
			t.Errorf("%d: %q", n, got)
		}
	}
}
