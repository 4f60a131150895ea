ActiveRecord::Schema.define(version: 0) do
  create_table(:posts, force: true) { |table| table.string :title }
end
