use revoada_core::cluster_file::ClusterFile;

fn forget(cluster_file: &mut ClusterFile) {
    cluster_file.initial_members.clear();
}

fn main() {}
