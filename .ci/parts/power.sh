# Power cuts: see tests/torture/power/README.md.

# Cuts the power at random times under load, and then at a sample of the disk flushes of each scenario.
power_cuts() {
    provide iproute2 e2fsprogs || true # The torture suite reports missing tools itself.
    draw_seed TROUPE_TORTURE_SEED
    TROUPE_TORTURE_SECONDS=15 TROUPE_TORTURE_FAULTS=power-cut,power-cut-all,stalled-disk,failed-write \
        run_torture "power cuts under load" keeps_its_guarantees
    cut_at_flushes "power cuts"
}

cut_at_flushes() { # WHAT
    TROUPE_TORTURE_MODE=power TROUPE_TORTURE_CUTS=3 TROUPE_TORTURE_BESIDE=8 run_torture "$1" keeps_its_guarantees
}
