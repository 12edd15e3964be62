use revoada_core::genesis::Genesis;

fn forget(genesis: &mut Genesis) {
    genesis.initial_members.clear();
}

fn main() {}
