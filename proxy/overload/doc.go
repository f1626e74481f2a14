// Package overload is an adaptive concurrency limit with fair queueing. It keeps an overloaded upstream at full
// throughput, and queues the caller who causes the overload. Nobody has to know the capacity of the upstream.
//
// Each node has a [Controller] for each upstream. It consists of two parts:
//
//   - The [Gate] admits the requests of the node. Normally it has no limit, and only watches the latency. If that
//     doubles, it raises an alarm, limits the concurrency, and puts further requests into a fair queue.
//   - The tuner finds the limit for the whole cluster. It runs on one node, the coordinator. During an alarm, each gate
//     sends it a [Report] every tick, and gets an [Order]. Requests never wait for a message, and lost messages need no
//     repair.
//
// # The algorithm
//
// Other adaptive limits, such as Netflix's Gradient2 and Envoy's minRTT, compare the latency with a baseline. That
// cannot tell a queue from an upstream that is merely slower. The tuner runs experiments instead. It changes the limit,
// and computes the elasticity
//
//	e = change of log(latency) / change of log(concurrency)
//
// By Little's law, e is 1 if the additional requests only wait inside the upstream, and 0 if the upstream has room for
// them. The table in rules.go says what follows from each result. Requests are only rejected after two experiments have
// shown a queue. The baseline merely raises the alarm and chooses the size of steps.
//
// One kind of false alarm needs no experiment. If the traffic is as usual, and requests are slow although few were
// running when they started, the upstream itself has become slower. Then the alarm's limit grows with their latency.
//
// The queue serves the highest priority first, and then the caller with the fewest running requests. So a caller
// with expensive requests starts fewer of them, without any setting for their cost. When waits get long, the queue
// serves the newest request first (adaptive LIFO; Maurer, "Fail at Scale").
//
// # Trade-offs
//
// Experiments take time: seconds for requests of 40 ms, and minutes for requests of 10 s. An alarm counts as false as
// soon as new requests are answered at their usual speed, so an endpoint that is overloaded alone is not protected. If
// the capacity is known and never changes, a fixed concurrency limit is better. TestSimulation prints the results of
// all scenarios with -v, including the weak ones.
//
// The package knows no HTTP, no network and no clock, so that the simulation runs the same code as the gateway. Each
// argument named now is the time since any fixed moment.
package overload
