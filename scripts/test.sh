#!/usr/bin/env bash
# Runs the given stages of the test suite, and ends with the tests that were skipped or failed, and each stage's result.
#
# Each pattern below is passed to -run in one stage and to -skip in another, so every test belongs
# to one of `make test` and `make test-system`. By default, a new integration test runs in
# `make test-system` and any other new test in `make test`. `make test-system` repeats the unit tests with the race
# detector, which needs a second build of every package and makes them several times slower.
set -euo pipefail
cd "$(dirname "$0")/.."
export WEFT_HEAVY=1

# One end-to-end test per core feature.
core=(
	TestThreeHosts       # containers on three hosts, and only WireGuard on the wire
	TestNetwork          # the Docker network driver
	TestNetworkIsolation # isolation
	TestCompose          # the Compose examples
	TestNames            # DNS
	TestProxy            # the Docker API proxy
	TestPublishAndImport # published ports and imported services
	TestDoctorOnDockerHosts
	TestRouterKilled    # no packet loss when a router crashes
	TestHostFailures    # hosts that stop, fail and are partitioned
	TestHostsBehindNATs # NAT traversal and relays
	TestEvict
	TestCLI # the CLI
)
# Those that send container traffic, which `make test-system` repeats without the fast path.
uncached=(TestThreeHosts TestNetworkIsolation TestRouterKilled)
# The long simulations of router/space, which the unit tests skip.
space_simulations=(TestObserversDoNotWearOutMesh
	TestSmallMeshKeepsAllocating TestAddressesReturnUnderSteadyChurn TestWorkerVanishesWhileJoining
	TestRejectedRemovalStarvesNothing TestRollingReplacementKeepsQuorum TestRemovedLaptopReturns TestForgottenHostReturns
	TestForgettingWaitsForAllMembers TestVoterMissesReset TestCrashWhileForgetting TestRotationLocksOutForgottenHost
	TestSlowSyncDeliversFormerVoter TestOneSyncDeliversReturnedHost TestResetAfterVisitKeepsQuorum
	TestFreeSeatGoesToTheOldestCandidate TestVisitorGivesHomeNoQuorum TestThirdSeatStaysOpenForADay
	TestNewHostForgetsNothingBesideOlderMember TestWorkerKeepsFailingToJoin TestRestoredDonorOfForgottenRecipient
	TestResetInBatches TestRecipientStaysForAllBatches TestResetIgnoresAbsentOplog TestSmallResetToLongOplog
	TestTakeoverNeedsRoom TestFailedAppendDoesNotSpin TestRemovalBesideOversizedHost)
long_simulations=(TestBench TestSamePeerListCreatesOneMesh TestFragmentationStaysBounded TestElectionExhaustively
	TestDuplicateEntriesFromSeveralTargets TestLargeMeshForwardsEntries TestForgettingModel "${space_simulations[@]}")
# Slow unit tests with a single goroutine, in which the race detector can find nothing. `make test` runs them.
sequential=(TestCorruptPagesDoNotCrash TestCorruptFileNeverYieldsWrongData TestReopenAtAllSizes TestRejectionsAreBounded
	TestReconcileConverges TestNoRoomForMoreBytes TestDiskEqualsReplica TestCoalesceAndSegment
	TestIncrementalEditsMatchRebuild TestLayoutsWithProjects TestLayoutsWithoutProjects)
browser=($(grep -l '"weft/internal/dev/browser"' router/page/*_test.go | xargs grep -hoP '^func \KTest\w+'))

any_of() { local IFS='|' && echo "^($*)\$"; }
go=${GO:-go}
# The timeout only catches hangs: a busy machine can be ten times slower than an idle one.
# `make lint` runs vet.
run() { $go test -json -vet off -timeout 60m "$@"; }
# Every package but integration, ipam and setfirewall, or only those with one of the named tests. host takes longest,
# so it starts first.
packages() { $go list ./host ./... | grep -vE '/(integration|ipam|setfirewall)$'; }
packages_with() { printf 'func %s(\n' "$@" | grep -rlFf - --include '*_test.go' --exclude-dir integration . | xargs dirname | sort -u; }
# Property tests check the same cases in every run, so that a new failure comes from a change.
# The long stages use new ones.
seed=${RAPID_SEED:-1}
# Many unit tests wait for processes or the kernel, so more packages run at a time than there are cores.
unit() { RAPID_SEED=$seed run -p $(($(nproc) + 2)) "$@"; }
not_unit=("${browser[@]}" "${space_simulations[@]}")
# Without the race detector, which can crash the Go 1.26 runtime in testing/synctest (golang/go#76691).
simulations() { RAPID_SEED=$seed RAPID_CHECKS=200 run -short "$@" ./mesh/... ./ipam ./internal/dev/simnet/...; }
# Never cached, because Go does not know that the results depend on the binary.
integration() { WEFT_BINARY=$PWD/bin/weft run -count 1 -parallel 6 "$@" ./integration/...; }
source scripts/long-stages.sh

stage() {
	case $1 in
	# mesh and simnet run with the simulations.
	unit) unit -skip "$(any_of "${not_unit[@]}")" $(packages | grep -vE '^weft/(mesh|internal/dev/simnet)(/|$)') ;;
	# repocheck and guards only read the source.
	race) unit -race -skip "$(any_of "${not_unit[@]}" "${sequential[@]}")" $(packages | grep -vE '/(repocheck|guards)$') ;;
	browser) run -race -run "$(any_of "${browser[@]}")" $(packages_with "${browser[@]}") ;;
	simulations) simulations -skip "$(any_of "${long_simulations[@]}")" ;;
	long-simulations) simulations -run "$(any_of "${long_simulations[@]}")" ./router/space ;;
	core) integration -run "$(any_of "${core[@]}")" ;;
	# More at a time than in other stages, because many of these tests only wait for a timeout of the router.
	system) integration -parallel 8 -skip "$(any_of "${core[@]}")" ;;
	verdicts) run -count 1 ./internal/dev/setfirewall ;;
	uncached) WEFT_FAST_PATH=false integration -run "$(any_of "${uncached[@]}")" ;;
	fuzz) ./scripts/fuzz.sh "${FUZZTIME:-4000x}" ;;
	*) long_stage "$1" ;;
	esac
}

for name in "${core[@]}" "${uncached[@]}" "${long_simulations[@]}" "${sequential[@]}" "${variants[@]}"; do
	[ -n "$(grep -rl --include '*_test.go' "^func $name(" .)" ] || { echo "$0 lists $name, which does not exist" >&2; exit 2; }
done
$go build -o bin/testlog ./internal/dev/testlog
timed() {
	SECONDS=0
	local result=passed
	stage "$1" 2>&1 || result=FAILED
	echo "== $1 $result after ${SECONDS}s" | tee -a "$results"
	[ $result = passed ]
}
later=$(mktemp) results=$(mktemp)
trap 'echo; cat "$results"; rm -f "$later" "$results"' EXIT
{
	status=0 background=
	for name; do
		if [ "$name" = simulations ]; then
			# They use one core and virtual time, so they run beside the next stage, which mostly waits.
			timed "$name" >"$later" &
			background=$!
		else
			timed "$name" || status=1
		fi
	done
	[ -z "$background" ] || wait "$background" || status=1
	cat "$later"
	exit $status
} | bin/testlog
