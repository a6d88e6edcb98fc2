package main

import (
	"context"
	"sync"
	"time"
)

// measureIdle measures a cluster that gets no new work.
func (r *run) measureIdle(ctx context.Context) error {
	if r.result.BaseMiB == 0 {
		r.result.BaseMiB = r.memoryMiB("VmRSS:", r.cluster.pids...)
	}
	sleep(ctx, time.Duration(r.options.WarmUp)*time.Second)
	return r.measure(ctx, "steady", func(*phase) usage {
		sleep(ctx, time.Duration(r.options.Seconds)*time.Second)
		return r.usage()
	})
}

// measureLeases measures a cluster whose only work is the Go library's renewals of registrations.
func (r *run) measureLeases(ctx context.Context) error {
	r.result.BaseMiB = r.memoryMiB("VmRSS:", r.cluster.pids...)
	clients, err := r.openLibraryClients(ctx, r.options.LeaseClients)
	if err != nil {
		return err
	}
	defer closeLibraryClients(clients)
	var registrations sync.WaitGroup
	for i := range r.options.Leases {
		registrations.Go(func() {
			// Independent processes do not renew in step, so spread the leases over a few renewal periods.
			sleep(ctx, 3*time.Second*time.Duration(i)/time.Duration(r.options.Leases))
			if _, err := clients[i%len(clients)].Register(ctx, serviceName, quorateInstance(i)); err != nil {
				r.fail(err)
			}
		})
	}
	registrations.Wait()
	if err := r.measureIdle(ctx); err != nil {
		return err
	}
	return r.countExpiredLeases(ctx)
}
