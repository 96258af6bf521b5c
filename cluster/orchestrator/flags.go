package orchestrator

import (
	"errors"
	"flag"
	"time"
)

func defineTTL(flags *flag.FlagSet, ttl *time.Duration) {
	*ttl = 24 * time.Hour
	flags.Func("ttl", "the `duration` for which it is valid (default 24h)", func(value string) error {
		parsed, err := time.ParseDuration(value)
		if err != nil {
			return errors.New("must be a time such as 90m or 720h; the largest unit is h")
		}

		*ttl = parsed
		return nil
	})
}

func checkTTL(ttl time.Duration) error {
	if ttl < time.Second {
		return errors.New("-ttl must be at least 1s")
	}
	return nil
}

// defineNotEmpty keeps an unset variable in a script from standing for "any node", or for the administrator.
func defineNotEmpty(flags *flag.FlagSet, name, usage string, set func(string)) {
	flags.Func(name, usage, func(value string) error {
		if value == "" {
			return errors.New("must not be empty")
		}

		set(value)
		return nil
	})
}
