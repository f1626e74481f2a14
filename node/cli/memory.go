package cli

import (
	"errors"
	"math"
	"os"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"

	"github.com/go-api-gateway-pro/gateway/node"
)

// These are the parts of the available memory that a node plans with.
const (
	cgroupRatio  = 0.9 // the rest is for what the Go runtime does not count
	machineRatio = 0.5 // the rest is for the system, the sockets, and a Redis beside the node
)

// setMemoryLimit sets the soft memory limit of the Go runtime, unless GOMEMLIMIT has set it, and notes it in options.
func setMemoryLimit(options *node.Options) {
	if os.Getenv("GOMEMLIMIT") == "" {
		deriveMemoryLimit(options, memlimit.FromCgroup, memlimit.FromSystem)
		if options.MemoryLimit > 0 {
			debug.SetMemoryLimit(int64(options.MemoryLimit))
		}
		return
	}

	const keep = -1
	if limit := debug.SetMemoryLimit(keep); limit < math.MaxInt { // it is not "off"
		options.MemoryLimit = int(limit)
		options.MemoryLimitSource = "GOMEMLIMIT"
	}
}

// deriveMemoryLimit takes the memory limit in options from the cgroup's limit, or else from the machine's memory.
func deriveMemoryLimit(options *node.Options, cgroup, machine memlimit.Provider) {
	ofCgroup, err := cgroup()
	if !errors.Is(err, memlimit.ErrNoLimit) && !errors.Is(err, memlimit.ErrCgroupsNotSupported) {
		options.MemoryLimitErr = err
	}

	// This fails only on a system that does not say how much memory it has.
	ofMachine, machineErr := machine()

	switch {
	case err == nil && (ofCgroup <= ofMachine || machineErr != nil): // a higher limit limits nothing
		options.MemoryLimit = int(float64(ofCgroup) * cgroupRatio)
		options.MemoryLimitSource = "cgroup"
	case machineErr == nil:
		options.MemoryLimit = int(float64(ofMachine) * machineRatio)
		options.MemoryLimitSource = "machine"
	}
}
