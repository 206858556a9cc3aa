internal import Admission
internal import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import DashboardModel
internal import Execution
internal import Gossip
internal import Interfaces
internal import LLB
internal import Logging
internal import Scheduler
internal import Solver
internal import Tasks
internal import Telemetry
internal import Worker

/// One run of a vertex on the node where it was placed.
extension Dispatcher {
    /// The outcome of one placement.
    enum Attempt {
        case ended(SolverEvent)
        /// As in `StepRequest.Outcome`.
        case requeued(for: PeerID), draining, rejected(NodeCapabilities)
        /// The step has not started, and only that node has the writes to its cache mounts.
        case mountsAt(PeerID)
    }

    func execute(_ work: Work, on node: PeerID) async -> Attempt {
        // Computed as late as possible; later results are announced to the node as they appear.
        let execution = work.step.attempt(prefetching: await work.prefetch(), after: work.starts.count)
        var lost: PeerID?
        defer { for crashes in work.crashes { crashes.ended(work.assignment.key, lost: lost) } }
        do {
            let outcome =
                node == dialer.selfID
                ? try await executeHere(execution, work)
                : try await executor.remote.execute(execution, on: node, observer(of: work))
            return await finish(work, outcome, on: node)
        } catch {
            guard node != dialer.selfID else {
                return .ended(failed(VertexFailure("\(error)", cause: .unknown), of: work, on: node))
            }
            logger.info(
                "remote execution of a step failed",
                metadata: ["node": "\(dialer.name(of: node))", "error": "\(error)"])
            if !Task.isCancelled, dialer.livePeers.contains(where: { $0.id == node && !$0.load.isDraining }) {
                lost = node
            }
            return .ended(.lost(work.id, on: node))
        }
    }

    private func executeHere(_ execution: StepRequest, _ work: Work) async throws -> StepRequest.Outcome {
        guard let checkpoints = work.checkpoints else {
            return try await executor.executeInSpan(execution, observer(of: work))
        }
        let key = (work.step.keyInBuild ?? work.assignment.key).scoped(work.step.build.scope)
        return try await checkpoints.running(key) {
            try await executor.executeInSpan(execution, observer(of: work))
        }
    }

    private func failed(_ failure: VertexFailure, of work: Work, on node: PeerID) -> SolverEvent {
        guard failure.cause != .work else { return .failed(work.id, failure) }
        return .refused(work.id, Refusal(node: node, name: dialer.name(of: node), failure: failure))
    }

    private func finish(_ work: Work, _ outcome: StepRequest.Outcome, on node: PeerID) async -> Attempt {
        switch outcome {
        case .failed(let failure): return .ended(failed(failure, of: work, on: node))
        case .inputLost(let index): return .ended(.inputLost(work.id, input: index))
        case .requeued(let free): return .requeued(for: free)
        case .draining: return .draining
        case .rejected(let capabilities): return .rejected(capabilities)
        case .blocked(.elsewhere(let holder)): return .mountsAt(holder)
        case .blocked(.missing(let writes, let emptied)):
            if !emptied.isEmpty { await work.emptied(emptied) }
            let runs = work.mountWriters.filter { $0.mountWrites.contains(where: writes.contains) }
            return .ended(.mountWritesMissing(work.id, runs))
        case .finished(let record, let merged, let moved, let seconds):
            if !merged {
                await work.timed(seconds)
                await learn(from: work, seconds: seconds, result: record.result)
            }
            // All scopes use the download rate, so untrusted ones must not distort it.
            if !merged, moved.registry > 0, case .source = work.vertex.operation.op,
                !executor.shares.account(of: work.step.build.scope).isUntrusted
            {
                await scheduler.downloaded(bytes: moved.registry, seconds: seconds)
            }
            work.broadcaster.updateReport {
                $0.seconds = seconds
                $0.moved = moved
            }
            let holder = record.result.holders.first ?? .node(node)
            if merged, holder.node != node { work.broadcaster.place(on: dialer.name(of: holder)) }
            return .ended(.finished(work.id, record.result, merged ? .merged(with: holder) : .executed(on: node)))
        }
    }

    private func observer(of work: Work) -> StepRequest.Observer {
        let broadcaster = work.broadcaster
        return StepRequest.Observer(
            started: { [clock] in
                var queued: Int64?
                let now = clock.unixNanoseconds
                broadcaster.updateActivity {
                    $0.ran = now
                    queued = $0.queued
                }
                broadcaster.updateReport { $0.queuedSeconds = $0.queuedSeconds ?? Double(now - (queued ?? now)) / 1e9 }
                broadcaster.begin()
            }, log: { broadcaster.log($0, $1) },
            progress: { broadcaster.status($0) },
            attemptBegan: {
                [crashes = work.crashes, key = work.assignment.key, starts = work.starts, executor] reported in
                for build in crashes { build.began(key, on: reported.node, named: reported.nodeName) }
                var start = reported
                let cause = starts.started(reporting: reported.cause)
                start.cause = cause
                executor.records.meters.update { $0.stepStarts[cause.rawValue, default: 0] += 1 }
                broadcaster.updateReport { $0.starts.append(start) }
            },
            measured: { [runs = work.runs] run in
                guard run.sample == nil else { return broadcaster.sampled(run) }
                runs.add(run)
                broadcaster.updateReport {
                    $0.usage = run.adding($0.usage)
                    $0.running = nil
                }
            }, interrupted: { [starts = work.starts] in starts.interrupted(by: $0) })
    }
}
