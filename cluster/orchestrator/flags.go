package orchestrator

import (
	"errors"
	"flag"
	"time"
)

func defineTTL(flags *flag.FlagSet, ttl *time.Duration) {
	flags.DurationVar(ttl, "ttl", 24*time.Hour, "how long it is valid")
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
